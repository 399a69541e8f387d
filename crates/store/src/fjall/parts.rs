//! Merges that need little room, because they replace a few tables at a time.
//!
//! The files of a [`Part`] are deleted before the next part begins, and a part writes no more than
//! it reads. The smallest part has one table of each level, and a large table is first cut into
//! small ones. So a merge of any size needs only the room of its largest table, or of four small
//! ones. Each part leaves a complete store, so a merge can end after any of them.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};

use lsm_tree::{AbstractTree, Table, compaction::PullDown};

use crate::{
    Space,
    fjall::{
        draft::runs_of,
        merges::{LAST, Levels},
        new_files::Stopped,
        part::Part,
        reserve::Budget,
    },
};

/// A part reads at most this much, unless it is the smallest one.
const PART_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// How long a part waits for the deletion of its old files. A snapshot may keep them for longer.
const DELETION_WAIT: Duration = Duration::from_secs(1);
const DELETION_PAUSE: Duration = Duration::from_millis(20);

impl Levels {
    /// Merges a level into the next one. The caller holds the locks of both. Returns whether there
    /// was room for all parts.
    pub(super) fn sink_in_parts(
        self: &Arc<Self>,
        space: Space,
        level: usize,
        budget: Budget,
        writes: impl Fn(u64) -> u64,
    ) -> fjall::Result<bool> {
        let tree = &self.engine.keyspace(space).tree;
        let seqnos = || {
            let tables = runs_of(tree).swap_remove(level).concat();
            tables.into_iter().map(|table| table.get_highest_seqno())
        };
        // Later flushes are left to the next merge.
        let newest = seqnos().max();
        while seqnos().any(|seqno| Some(seqno) <= newest) {
            let Some(part) = self.next_part(space, level, budget, &writes) else {
                return Ok(false);
            };
            if !self.run_part(space, part, &BTreeSet::new(), budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The largest part that is small enough, or else the smallest one. `None` without room.
    fn next_part(
        &self,
        space: Space,
        level: usize,
        budget: Budget,
        writes: impl Fn(u64) -> u64,
    ) -> Option<Part> {
        let runs = runs_of(&self.engine.keyspace(space).tree);
        let lower = runs[level + 1].concat();
        let room = self.room_of_level(level, budget);
        let bytes_max = self.part_bytes(room);
        let is_small = |part: &Part| part.bytes() <= bytes_max;
        // Only level 0 has several runs. The oldest ones must sink first.
        let parts = |first: usize| Part::growing(level + 1, &runs[level][first..], &lower);
        let oldest = runs[level].len().checked_sub(1)?;
        let part = (0..=oldest).find_map(|first| parts(first).take_while(is_small).last());
        part.or_else(|| self.fitting(parts(oldest).next()?, room, writes))
    }

    /// The size of a part. Half of `room` stays for deletes and other merges, and so does the whole
    /// reserve if there is enough space beyond it.
    fn part_bytes(&self, room: u64) -> u64 {
        let reserve = self.health.reserve();
        let spare = self.health.free_bytes().saturating_sub(reserve.for_new_values());
        (room / 2).min(spare.max(reserve.file_bytes_max())).min(PART_BYTES_MAX)
    }

    /// The part itself if it fits, or else the part that makes it smaller, if that one fits.
    fn fitting(&self, part: Part, room: u64, writes: impl Fn(u64) -> u64) -> Option<Part> {
        let cut = part.cutting_largest();
        let can_cut = cut.bytes() > 2 * self.health.reserve().file_bytes();
        if part.bytes() > room && can_cut && cut.bytes() <= room {
            return Some(cut);
        }
        (writes(part.bytes()) <= room).then_some(part)
    }

    /// Writes the tables of the last level again that `is_due` selects, without their markers, and
    /// moves the live values out of the blob files `emptied`. Returns whether there was room.
    pub(super) fn renew(
        self: &Arc<Self>,
        space: Space,
        emptied: &BTreeSet<u64>,
        budget: Budget,
        is_due: impl Fn(&Table) -> bool,
    ) -> bool {
        let tree = &self.engine.keyspace(space).tree;
        self.merge(space, &[LAST], || {
            let mut due = runs_of(tree)[LAST].concat();
            due.retain(is_due);
            while let Some(first) = due.first() {
                let room = self.room(budget);
                // The values that a part moves need room, too.
                let bytes_max = self.part_bytes(room) / 2;
                let mut bytes = 0;
                let fitting = due.iter().take_while(|table| {
                    bytes += table.metadata.file_size;
                    bytes <= bytes_max
                });
                let count = fitting.count().max(1);
                let fits = first.metadata.file_size <= room;
                let part = Part::renewing(LAST, due.drain(..count).collect());
                if !fits || !self.run_part(space, part, emptied, budget)? {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Writes a part, and waits until its old files are gone. Returns whether it is done.
    ///
    /// The caller must hold no other handle of the part's tables, because that keeps their files.
    fn run_part(
        self: &Arc<Self>,
        space: Space,
        part: Part,
        emptied: &BTreeSet<u64>,
        budget: Budget,
    ) -> fjall::Result<bool> {
        let tree = &self.engine.keyspace(space).tree;
        let _promise = self.promise(part.bytes());
        let mut files = self.new_files(space, budget);
        let replacement =
            part.write(tree, emptied, self.health.reserve().file_bytes(), &mut files)?;
        if !emptied.is_empty() {
            // The part has dropped values that later writes had replaced.
            self.engine.sync()?;
        }
        self.outlook.expect_new_files();
        let old = self.replace(space, &replacement)?.ok_or_else(Stopped::error)?;
        let paths = Vec::from_iter(old.into_iter().map(|table| table.path.to_path_buf()));
        drop((part, replacement));
        self.wait_for_deletion(&paths)?;
        Ok(!self.has_ended())
    }

    /// Deletes the blob files to which no table points. The engine does so at the end of a merge.
    pub(super) fn drop_dead_blob_files(self: &Arc<Self>) -> bool {
        let tree = &self.engine.records.tree;
        // So this is the merge of an empty level, of which a sweep leaves several.
        let is_empty = |level: &usize| self.bytes(Space::Records, *level) == 0;
        let Some(level) = (1..LAST).rfind(is_empty) else { return false };
        self.merge(Space::Records, &[level], || {
            if !is_empty(&level) {
                return Ok(false);
            }
            let before = Vec::from_iter(tree.current_version().blob_files.iter().cloned());
            tree.compact(Arc::new(PullDown(level as u8, level as u8)), 0)?;
            let after = BTreeSet::from_iter(tree.current_version().blob_files.list_ids().copied());
            let dropped = before.into_iter().filter(|file| !after.contains(&file.id()));
            self.wait_for_deletion(&Vec::from_iter(dropped.map(|file| file.path().to_owned())))?;
            Ok(true)
        })
    }

    fn wait_for_deletion(&self, paths: &[PathBuf]) -> fjall::Result<()> {
        self.engine.release_old_versions()?;
        let until = Instant::now() + DELETION_WAIT;
        while paths.iter().any(|path| path.exists()) && !self.has_ended() && Instant::now() < until
        {
            sleep(DELETION_PAUSE);
        }
        Ok(())
    }
}
