//! Tells a client why its read has failed.

use std::collections::BTreeSet;

use dynkv_proto::{Failure, FailureCode};

use crate::{
    coordinator::{
        read::{Read, decisions::lack::Lack},
        request::failure,
    },
    placement::losses,
};

impl Read<'_> {
    /// The refusal of a read that has too few answers.
    pub(super) fn missed(&self, code: FailureCode) -> Failure {
        let context = self.context;
        let me = self.core.cluster.me.id;
        let empty = BTreeSet::from_iter(self.decisions.empty_disks()).into_iter();
        let empty =
            empty.map(|home| format!("{home}: its disk is being filled, and may lack the key"));
        let why = self.decisions.quorum().why_missed(self.errors.iter().cloned().chain(empty));
        let asked = |lack| format!("{lack}: {why}. Node {me} has asked them: see `dyn status`");
        let too_few = |got, need, what, option| {
            let advice = match self.round {
                Some(_) => {
                    "leave out the condition, because it needs the bucket's read quorum".into()
                }
                None => format!("read with a smaller {option}"),
            };
            format!(
                "only {got} of the {need} {what} that must answer did: {why}. Node {me} has asked them: see `dyn status`, or {advice}"
            )
        };
        let message = match self.decisions.lack(&self.facts()) {
            Lack::Disks => losses::why_waiting(&context.view, &context.members),
            Lack::Group(count, homes) => {
                let unmet = context.unmet(me, (count, homes));
                format!("{unmet}, and too few answer: {why}. See `dyn status`")
            }
            Lack::AllWrites => asked("too few home replicas answer to see all writes"),
            Lack::SlowHomes => {
                asked("home replicas are slow, and may have a later value than the other nodes")
            }
            Lack::Witnesses => {
                let lack = asked("too few home replicas answer to tell what the key holds");
                format!("{lack}. A blind put still works if other nodes stand in")
            }
            Lack::Homes { got, need } => too_few(got, need, "home replicas", "--pr"),
            Lack::Replicas { got, need } => too_few(got, need, "replicas", "-r"),
        };
        failure(&context.view, code, message)
    }

    /// The refusal of a write that has too few promises.
    pub(crate) fn without_promises(&self) -> Failure {
        let needed = self.round.map_or(0, |round| round.needed);
        let unable = self.round.map(|round| round.replies.lock().unable.clone());
        let unable =
            unable.iter().flatten().map(|home| format!("{home}: it cannot store the write"));
        let unreachable =
            self.decisions.unasked().map(|home| format!("{home}: it cannot be reached"));
        let sealed = self
            .sealed()
            .into_iter()
            .map(|home| format!("{home}: it does not serve the partition now"));
        let errors = self.errors.iter().cloned();
        let why = Vec::from_iter(errors.chain(unable).chain(unreachable).chain(sealed));
        let is_turn = self.round.is_some_and(|round| round.turn.is_some());
        let what = if is_turn { "a decided command" } else { "a conditional write" };
        let message = format!(
            "{what} needs {needed} home replicas, but got {} ({}): nothing was written; see `dyn status`",
            self.promisers().len(),
            why.join("; ")
        );
        failure(&self.context.view, FailureCode::Quorum, message)
    }
}
