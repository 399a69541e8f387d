//! Names of release 0.1.0 that do more than forward a call, and that its programs do not use.

#![expect(deprecated)]

use dynkv_gossip::{Config, Effect, Gossip, Leaf};
use dynkv_proto::{FailureCode, Frame, Seen};
use dynkv_ring::strategy::{EqualTokens, PlacementError};
use dynkv_ring::{Change, History, Member, Plan, PlanError};

use crate::{
    placement::{entries, id},
    wire::gossip_messages,
};

#[test]
fn tokens_follow_the_first_home_replica() {
    let mut tokens = EqualTokens::new(64.try_into().unwrap(), 1);
    let (a, b, c) = (id("a"), id("b"), id("c"));
    assert_eq!(tokens.join(Member::new(a)), Ok(64));
    assert_eq!(tokens.join(Member::new(b)), Ok(32));
    assert_eq!(tokens.reweigh(&b, 3), Ok(16));
    let before = tokens.ring();
    assert_eq!(tokens.replace(&a, Member::new(c)), Ok(16));
    let ring = tokens.ring();
    assert_eq!(before.diff(&ring).unwrap().token_moves(), 16);
    assert_eq!((ring.token_count(&c), ring.tokens(&c).count()), (16, 16));
    assert!(ring.tokens(&c).all(|token| tokens.owner(token).unwrap().id == c));
    assert_eq!(tokens.leave(&b), Ok(48));
    assert_eq!(tokens.leave(&c), Err(PlacementError::LastNode { node: c }));
    assert_eq!(tokens.reweigh(&a, 1), Err(PlacementError::UnknownNode { node: a }));
    tokens.relocate(&c, "x", "h").unwrap();
    assert_eq!(tokens.ring().member(&c), Some(&Member::new(c).with_zone("x").with_host("h")));
}

#[test]
fn plan_counts_tokens_and_traffic() {
    let mut history = History::new();
    history.insert(entries(64, 3, "").remove(0)).unwrap();
    assert!(matches!(Plan::new(&history, []), Err(PlanError::Nothing)));
    let plan = Plan::new(&history, [Change::Join(Member::new(id("d")))]).unwrap();
    assert_eq!(plan.least_moves(), 48);
    let traffic = plan.diff().by_node();
    assert_eq!((traffic[&id("d")].incoming, traffic[&id("a")].outgoing), (48, 16));
    let share = plan.shares()[3];
    let load = share.after.unwrap();
    assert_eq!((share.due, load.tokens, load.replicas), (16.0, 16, 48));
}

#[test]
fn gossip_travels_through_serde_within_limits() {
    let messages = gossip_messages();
    let mut cbor = Vec::new();
    ciborium::into_writer(&messages, &mut cbor).unwrap();
    assert_eq!(messages, ciborium::from_reader::<Vec<_>, _>(&cbor[..]).unwrap());
    let json = serde_json::to_string(&messages).unwrap();
    assert_eq!(messages, serde_json::from_str::<Vec<_>>(&json).unwrap());

    let leaf = |entries| serde_json::json!([[0, 0], vec![[1, 2]; entries]]);
    assert!(serde_json::from_value::<Leaf<u8, u8>>(leaf(16)).is_ok());
    assert!(serde_json::from_value::<Leaf<u8, u8>>(leaf(17)).is_err());
}

#[test]
fn seed_every_one_contacts_a_seed_in_each_round() {
    let mut config = Config::default();
    config.seed_every = 1;
    for nonce in 1..10 {
        let mut node = Gossip::new(config, 0, (1, nonce).into(), [99], ());
        let now = node.next_tick();
        (1..20).for_each(|peer| node.introduce(peer, 1, Vec::new(), now));
        assert!(node.tick(now).iter().any(|effect| matches!(effect, Effect::Send { to: 99, .. })));
    }
}

#[test]
fn old_variants_match_their_bytes() {
    assert!(matches!(serde_json::from_str("13"), Ok(FailureCode::Clock)));
    assert!(matches!(serde_json::from_str("\"u\""), Ok(Seen::CannotSay)));
}

#[test]
fn own_message_needs_only_a_kind() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Own(u8);
    impl dynkv_proto::Message for Own {
        const KIND: u16 = 999;
    }
    assert_eq!(Frame::new(&Own(7), "".into()).message(), Ok(Own(7)));
}

#[test]
fn healthy_store_has_not_failed() {
    use dynkv_node::storage::{MemoryStorage, Storage};
    let store: Box<dyn Storage> = Box::new(MemoryStorage::default());
    assert!(store.failed().is_none());
}
