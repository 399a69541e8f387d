//! The names of release 0.1.0, as deprecated wrappers.

use crate::{FailureCode, Feature, FeatureChange, FeatureSet, Features, PutOutcome};

macro_rules! renamed {
    (types: $($old:ident => $new:ident,)+) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub type $old = crate::$new;
    )+};
    (kinds: $($old:ident => $new:ident,)+) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub const $old: u16 = crate::kinds::$new;
    )+};
}

renamed! {
    types:
    ChainAccept => ReconfigAccept,
    ChainAcceptReply => ReconfigAcceptReply,
    ChainJoin => ReconfigJoin,
    ChainJoinReply => ReconfigJoinReply,
    ChainPrepare => ReconfigPrepare,
    ChainPrepareReply => ReconfigPrepareReply,
    ChainReady => ReconfigReady,
    ChainReadyReply => ReconfigReadyReply,
    ChainTell => ReconfigExchange,
    ChainTellReply => ReconfigExchangeReply,
    FeatureOff => FeatureDisabled,
    Held => InspectKey,
    HeldReply => InspectKeyReply,
    HeldState => StoredState,
    HeldVersion => StoredVersion,
    PutSeen => PutLookup,
    PutSeenReply => PutLookupReply,
    Seen => PutOutcome,
    SettleDecide => GcDecide,
    SettleDecideReply => GcDecideReply,
    SettleDrop => GcDrop,
    SettleDropReply => GcDropReply,
    SettleKey => GcKey,
    SettleMarks => GcMarks,
    SettleMarksReply => GcMarksReply,
    SettlePrepare => GcPrepare,
    SettlePrepareReply => GcPrepareReply,
    StateAsked => StateQuery,
    StateFound => StateEntry,
}

pub(crate) mod old_kinds {
    renamed! {
        kinds:
        CHAIN_ACCEPT => RECONFIG_ACCEPT,
        CHAIN_ACCEPT_REPLY => RECONFIG_ACCEPT_REPLY,
        CHAIN_JOIN => RECONFIG_JOIN,
        CHAIN_JOIN_REPLY => RECONFIG_JOIN_REPLY,
        CHAIN_PREPARE => RECONFIG_PREPARE,
        CHAIN_PREPARE_REPLY => RECONFIG_PREPARE_REPLY,
        CHAIN_READY => RECONFIG_READY,
        CHAIN_READY_REPLY => RECONFIG_READY_REPLY,
        CHAIN_TELL => RECONFIG_EXCHANGE,
        CHAIN_TELL_REPLY => RECONFIG_EXCHANGE_REPLY,
        HELD => INSPECT_KEY,
        HELD_REPLY => INSPECT_KEY_REPLY,
        PUT_SEEN => PUT_LOOKUP,
        PUT_SEEN_REPLY => PUT_LOOKUP_REPLY,
        SETTLE_DECIDE => GC_DECIDE,
        SETTLE_DECIDE_REPLY => GC_DECIDE_REPLY,
        SETTLE_DROP => GC_DROP,
        SETTLE_DROP_REPLY => GC_DROP_REPLY,
        SETTLE_MARKS => GC_MARKS,
        SETTLE_MARKS_REPLY => GC_MARKS_REPLY,
        SETTLE_PREPARE => GC_PREPARE,
        SETTLE_PREPARE_REPLY => GC_PREPARE_REPLY,
    }
}

#[expect(non_upper_case_globals, reason = "stands for a variant")]
impl FailureCode {
    #[doc(hidden)]
    #[deprecated(note = "nodes do not send it")]
    pub const Clock: Self = Self::Other(13);
}

#[expect(non_upper_case_globals, reason = "stands for a variant")]
impl PutOutcome {
    #[doc(hidden)]
    #[deprecated(note = "use `Unknown`")]
    pub const CannotSay: Self = Self::Unknown;
}

impl Features {
    #[doc(hidden)]
    #[deprecated(note = "use `is_enabled`")]
    pub fn is_on(&self, feature: Feature) -> bool {
        self.is_enabled(feature)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `unknown_to`")]
    pub fn beyond(&self, known: &FeatureSet) -> impl Iterator<Item = &FeatureChange> {
        self.unknown_to(known)
    }
}
