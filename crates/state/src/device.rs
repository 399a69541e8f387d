//! A map that devices change offline, and exchange as files.
//!
//! Invariant: two merged states never give one dot two meanings. A device keeps its actor for ever,
//! so that restarts add no tallies. Each file lists the runs in which each device has written, and
//! two files merge only if, for each device, one list continues the other.

use std::collections::BTreeMap;

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Actor, Blob, Change, ChangeId, Conflict, DecodeError, Delivery, FIELD_BYTES_MAX, Facts, Field,
    MapError, Operation, Refusal, State, TALLIES_MAX,
    cbor::{from_cbor, to_cbor},
};

/// A file has this byte, then the runs and the state as CBOR, and then the xxh3-64 of all that.
const FORMAT: u8 = 1;

/// For each device, the random number of each run that has written, and the number of its writes.
type Runs = BTreeMap<String, Vec<(u64, u64)>>;

/// One device's copy of a map of fields and counters. The [crate's page](crate) has an example.
// Not `Clone`, because both copies would write in the same run.
#[derive(Debug)]
pub struct Device {
    name: String,
    run: u64,
    runs: Runs,
    state: State,
}

/// Why a [`Device`] has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DeviceError {
    /// The bytes fail their checksum.
    #[error("the file is damaged, incomplete or no file of a device: copy it again")]
    Damaged,
    /// The file comes from a later release.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// Both copies have different writes of the device with this name.
    #[error(
        "the device {0:?} has written without its latest file, or two devices have that name: keep one of the two copies, and enter the other's changes again"
    )]
    Forked(String),
    /// The name of a field has this many bytes.
    #[error("the name of a field has {0} bytes: use 1 to {FIELD_BYTES_MAX}")]
    FieldName(usize),
    /// The change exceeds a limit.
    #[error("{}", explain(.0))]
    Refused(Refusal),
}

// Not `#[from]`, which would make the refusal a source and print its advice, too.
impl From<Refusal> for DeviceError {
    fn from(refusal: Refusal) -> DeviceError {
        DeviceError::Refused(refusal)
    }
}

/// A refusal without the advice to wait: devices neither join tallies nor collect garbage.
fn explain(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Map(MapError::Tallies(tallies)) => format!(
            "the map would have {tallies} tallies, the limit is {TALLIES_MAX}: remove fields that you no longer need, or count on in another map"
        ),
        Refusal::Map(MapError::Entries(entries)) => format!(
            "the map remembers {entries} tallies and devices, which is above its limit: count on in another map"
        ),
        other => other.to_string(),
    }
}

impl Device {
    /// Starts with an empty map. The `name` is the same at each start, and `random` is drawn anew.
    /// [Merge](Device::merge) the device's saved file before the first change.
    ///
    /// `random` must come from the system's random source. If two runs have the same name and
    /// number, a merge loses writes without an error. `RandomState` repeats its numbers on wasm.
    pub fn new(name: &str, random: u64) -> Device {
        let (runs, state) = Default::default();
        Device { name: name.into(), run: random, runs, state }
    }

    /// The fields with their values and quantities.
    pub fn fields(&self) -> BTreeMap<String, Field> {
        self.state.fields_at(0)
    }

    /// Adds to the quantity of a field.
    ///
    /// # Errors
    /// [`DeviceError::FieldName`] and [`DeviceError::Refused`].
    pub fn increment(&mut self, field: &str, amount: i64) -> Result<(), DeviceError> {
        self.write(field, 0, self.change().increment(field, amount))
    }

    /// Replaces all that this device has of a field. `now_ms` is the time in milliseconds since
    /// 1970.
    ///
    /// Concurrent values all stay in [`Field::values`], and [`Field::value`] shows the one with the
    /// latest timestamp. That is `now_ms`, unless any field of the map has a later timestamp: then
    /// it is just after that one. So once a clock that is ahead has written, `now_ms` no longer
    /// decides on any device that has merged the write. All devices still show the same value.
    ///
    /// # Errors
    /// [`DeviceError::FieldName`] and [`DeviceError::Refused`].
    pub fn assign(
        &mut self,
        field: &str,
        value: impl Into<Blob>,
        now_ms: u64,
    ) -> Result<(), DeviceError> {
        let change = self.change().replacing(&self.state, &[field]);
        self.write(field, now_ms, change.assign(field, value))
    }

    /// Removes all that this device has of a field. Concurrent values and increments stay.
    ///
    /// # Errors
    /// [`DeviceError::FieldName`].
    pub fn remove(&mut self, field: &str) -> Result<(), DeviceError> {
        self.write(field, 0, self.change().replacing(&self.state, &[field]))
    }

    fn actor(&self) -> Actor {
        Actor(xxh3_64(self.name.as_bytes()), 0)
    }

    fn change(&self) -> Change {
        let (actor, context) = (self.actor(), self.state.context());
        let unique = u128::from(actor.0) << 64 | u128::from(context.highest(&actor));
        Change::new(ChangeId::from_random(0, unique), Delivery::Once)
    }

    fn write(&mut self, field: &str, now_ms: u64, change: Change) -> Result<(), DeviceError> {
        if !(1..=FIELD_BYTES_MAX).contains(&field.len()) {
            return Err(DeviceError::FieldName(field.len()));
        }
        self.state.write(&Operation::Change(change), &Facts::at(now_ms), self.actor())?;
        let own = self.runs.entry(self.name.clone()).or_default();
        match own.last_mut() {
            Some((run, writes)) if *run == self.run => *writes += 1,
            _ => own.push((self.run, 1)),
        }
        Ok(())
    }

    /// The whole copy as a file. Save it before you send it to other devices.
    pub fn to_file(&self) -> Vec<u8> {
        let mut file = vec![FORMAT];
        file.extend(to_cbor(&(&self.runs, Blob::from(self.state.encode()))));
        file.extend(xxh3_64(&file).to_be_bytes());
        file
    }

    /// Merges a file of any device and of any age.
    ///
    /// # Errors
    /// [`DeviceError::Damaged`], [`DeviceError::Decode`] and [`DeviceError::Forked`].
    pub fn merge(&mut self, file: &[u8]) -> Result<(), DeviceError> {
        let intact = file.split_last_chunk().filter(|(it, sum)| xxh3_64(it).to_be_bytes() == **sum);
        let ([FORMAT, body @ ..], _) = intact.ok_or(DeviceError::Damaged)? else {
            return Err(DecodeError::Newer { what: "the format of a device's file" }.into());
        };
        let (mut runs, state): (Runs, Blob) = from_cbor(body)?;
        let state = State::decode(state.0)?;
        for (name, ours) in &self.runs {
            let theirs = runs.entry(name.clone()).or_default();
            if continues(ours, theirs) {
                theirs.clone_from(ours);
            } else if !continues(theirs, ours) {
                return Err(DeviceError::Forked(name.clone()));
            }
        }
        self.runs = runs;
        self.state.merge(state, Conflict::Siblings);
        Ok(())
    }
}

/// Whether the runs `later` have all writes of the runs `earlier`, in the same order.
fn continues(later: &[(u64, u64)], earlier: &[(u64, u64)]) -> bool {
    let Some(((run, writes), ended)) = earlier.split_last() else { return true };
    let same = later.strip_prefix(ended).and_then(<[_]>::first);
    same.is_some_and(|it| it.0 == *run && it.1 >= *writes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn start(name: &str, random: u64, file: &[u8]) -> Device {
        let mut device = Device::new(name, random);
        device.merge(file).unwrap();
        device
    }

    #[test]
    fn starts_add_only_their_entry() {
        let mut file = Device::new("a", 0).to_file();
        let sizes = Vec::from_iter((0..300).map(|run| {
            let mut device = start(["a", "b"][run as usize % 2], !run, &file);
            (0..20).for_each(|field| device.increment(&field.to_string(), 1).unwrap());
            device.assign(&format!("item{run}"), "v", run).unwrap();
            device.remove(&format!("item{run}")).unwrap();
            file = device.to_file();
            file.len()
        }));
        assert_eq!(start("c", 0, &file).fields()["7"].quantity(), Some(300));
        assert_eq!(sizes[299] - sizes[249], 50 * 11);
    }

    #[test]
    fn each_flipped_bit_and_each_cut_is_refused() {
        let mut device = Device::new("a", 1);
        device.assign("note", "ring twice", 1).unwrap();
        let file = device.to_file();
        for bit in 0..8 * file.len() {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(device.merge(&flipped), Err(DeviceError::Damaged));
            assert_eq!(device.merge(&file[..bit / 8]), Err(DeviceError::Damaged));
        }
        assert_eq!(device.increment("", 1), Err(DeviceError::FieldName(0)));
    }

    #[test]
    fn two_tabs_lose_no_increment_silently() {
        let tab = |name, random| {
            let mut device = Device::new(name, random);
            device.increment("eggs", 1).unwrap();
            device
        };
        let mut first = tab("a", 1);
        assert_eq!(first.merge(&tab("a", 2).to_file()), Err(DeviceError::Forked("a".into())));
        first.merge(&tab("b", 2).to_file()).unwrap();
        assert_eq!(first.fields()["eggs"].quantity(), Some(2));
    }

    #[test]
    fn clocks_decide_only_until_one_was_ahead() {
        for (first_ms, expected) in [(1, "later"), (9_000, "earlier")] {
            let mut a = Device::new("a", 1);
            a.assign("other", "v", first_ms).unwrap();
            let mut b = start("b", 1, &a.to_file());
            a.assign("note", "draft", 10).unwrap();
            a.assign("note", "earlier", 20).unwrap();
            b.assign("note", "later", 30).unwrap();
            a.merge(&b.to_file()).unwrap();
            b.merge(&a.to_file()).unwrap();
            assert_eq!(a.fields(), b.fields());
            assert_eq!(a.fields()["note"].values.len(), 2);
            assert_eq!(a.fields()["note"].value().unwrap(), expected);
        }
    }

    #[test]
    fn advice_for_a_full_map_makes_room() {
        let mut full = Device::new("full", 1);
        for name in 0..TALLIES_MAX / 128 {
            let mut device = Device::new(&name.to_string(), 1);
            let count = |change: Change, field: usize| change.increment(&field.to_string(), 1);
            device.write("0", 0, (0..128).fold(device.change(), count)).unwrap();
            full.merge(&device.to_file()).unwrap();
        }
        let error = full.increment("0", 1).unwrap_err();
        assert!(matches!(error, DeviceError::Refused(Refusal::Map(MapError::Tallies(_)))));
        assert!(error.to_string().contains("the limit is 4096: remove fields"), "{error}");
        assert!(std::error::Error::source(&error).is_none());
        full.remove("1").unwrap();
        full.increment("0", 1).unwrap();
    }

    /// The increments that a copy has heard of, and those that were removed.
    type Model = [BTreeSet<usize>; 2];

    proptest! {
        /// Step n adds 2^n to the field n % 2. A device that starts from an old file may fork.
        #[test]
        fn merge_is_exact_or_refused(
            steps in vec((0..3_usize, 0..7, any::<prop::sample::Index>()), 0..50),
            restores: bool,
        ) {
            let names = ["a", "b", "c"];
            let mut all = names.map(|name| (Device::new(name, 99), Model::default()));
            let mut files = Vec::new();
            for (n, (at, kind, index)) in steps.into_iter().enumerate() {
                let ((device, model), field) = (&mut all[at], ["x", "y"][n % 2]);
                files.push((device.to_file(), model.clone()));
                let (file, theirs) = if kind == 3 && !restores { &files[n] } else { index.get(&files) };
                match kind {
                    0 | 1 => {
                        device.increment(field, 1 << n).unwrap();
                        model[0].insert(n);
                    }
                    2 => {
                        device.remove(field).unwrap();
                        let [heard, removed] = &mut *model;
                        removed.extend(heard.iter().filter(|it| *it % 2 == n % 2));
                    }
                    3 => (*device, *model) = (start(names[at], n as u64, file), theirs.clone()),
                    _ if device.merge(file).is_ok() => *model = [0, 1].map(|it| &model[it] | &theirs[it]),
                    _ => prop_assert!(restores),
                }
                let sum: i64 = device.fields().values().filter_map(Field::quantity).sum();
                prop_assert_eq!(sum, model[0].difference(&model[1]).map(|n| 1_i64 << n).sum::<i64>());
            }
        }
    }
}
