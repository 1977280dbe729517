//! The work of a command or a check follows the users and roles that it concerns.

use std::sync::Arc;

use kontiki_api::authpb::permission::Type as Access;
use proptest::prelude::*;

use super::{Run, enabled, grant_role, permit, role_add, role_delete, user_add, user_delete};
use crate::auth::{AuthCommand, AuthError, AuthState};
use crate::ids::{LeaseId, LogIndex};
use crate::lease::table::LeaseTable;
use crate::mvcc::steps;

const USERS: usize = 1000;
const PERMISSIONS: usize = 50;
const LEASE: LeaseId = LeaseId(7);

fn apply(state: &mut AuthState, command: &AuthCommand) {
    state.apply(LogIndex(9), command).unwrap();
}

/// Each user has the role `shared`, and one of its own name.
fn crowded() -> AuthState {
    let mut state = enabled(vec![role_add("shared")]);
    for number in 0..PERMISSIONS {
        let key = format!("k{number}");
        apply(&mut state, &permit("shared", Access::Read, &key, ""));
    }
    for number in 0..USERS {
        let name = format!("user{number}");
        apply(&mut state, &user_add(&name));
        apply(&mut state, &role_add(&name));
        apply(&mut state, &grant_role(&name, &name));
        apply(&mut state, &grant_role(&name, "shared"));
    }
    state
}

fn lease_of(keys: impl Iterator<Item = String>) -> LeaseTable {
    let mut leases = LeaseTable::default();
    leases.grant(LEASE, 60);
    keys.for_each(|key| leases.attach(LEASE, key.as_bytes()));
    leases
}

#[test]
fn a_change_of_a_shared_role_does_no_work_for_its_users() {
    let mut state = crowded();
    let steps = steps::of(|| apply(&mut state, &permit("shared", Access::Read, "new", "")));

    assert!(steps <= 2 * PERMISSIONS, "{steps} steps");
    assert_eq!(state.may_read(&state.by("user7"), b"new", b""), Ok(()));
}

#[test]
fn the_next_version_copies_few_of_the_users_and_roles() {
    let before = crowded();
    for command in [user_add("new"), user_delete("user7"), role_delete("user7")] {
        let mut next = before.clone();
        apply(&mut next, &command);

        // An entry that was copied has an owner in each version.
        let is_copied = |name: &String| {
            Arc::strong_count(before.users.get(name).unwrap()) > 1
                || Arc::strong_count(before.roles.get(name).unwrap()) > 1
        };
        let names = (0..USERS).map(|number| format!("user{number}"));
        let copied = names.filter(is_copied).count();
        assert!(copied <= USERS / 10, "{copied} copies for {command:?}");
    }
}

#[test]
fn deleting_a_role_visits_only_its_users() {
    let mut state = crowded();
    let steps = steps::of(|| apply(&mut state, &role_delete("user7")));

    assert!(steps <= 10, "{steps} steps");
    assert_eq!(state.roles_of("user7").unwrap(), ["shared"]);
}

#[test]
fn the_keys_of_a_lease_within_one_permission_are_checked_together() {
    let state = enabled(vec![permit("r", Access::Write, "k", "l")]);
    let mut leases = lease_of((0..1000).map(|number| format!("k{number}")));
    let may = |leases: &LeaseTable| state.may_use_lease(&state.by("alice"), LEASE, leases);

    let steps = steps::of(|| assert_eq!(may(&leases), Ok(())));
    assert!(steps <= 10, "{steps} steps");

    leases.attach(LEASE, b"l");
    assert_eq!(may(&leases), Err(AuthError::PermissionDenied));
}

proptest! {
    #[test]
    fn permissions_grant_the_same_in_one_role_as_in_several(
        permissions in prop::collection::vec(("[rst]", "[a-f]", "[b-g\\x00]?"), 0..8),
        (key, end) in ("[a-f]", "[a-g\\x00]?"),
        leased in prop::collection::vec("[a-g]a?", 0..4),
    ) {
        let mut one = enabled(vec![]);
        let mut several = enabled(vec![role_add("s"), role_add("t")]);
        several.all(vec![grant_role("alice", "s"), grant_role("alice", "t")]);
        for (role, key, end) in &permissions {
            let granted = one.run(permit("r", Access::Readwrite, key, end));
            prop_assert_eq!(several.run(permit(role, Access::Readwrite, key, end)), granted);
        }

        let may = |state: &AuthState, key: &str, end: &str| {
            state.may_read(&state.by("alice"), key.as_bytes(), end.as_bytes())
        };
        prop_assert_eq!(may(&several, &key, &end), may(&one, &key, &end));

        let each = leased.iter().try_for_each(|key| may(&one, key, ""));
        let leases = lease_of(leased.into_iter());
        prop_assert_eq!(several.may_use_lease(&several.by("alice"), LEASE, &leases), each);
    }
}
