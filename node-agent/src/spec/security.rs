//! Resolves security contexts into user, groups, capabilities and other privileges.
//!
//! Fields of the container's context override those of the pod's. The caller looks up user names in
//! the image ([`ImageUser`]).

use k8s_openapi::api::core::v1::{Container, Pod, PodSecurityContext, PodSpec, SecurityContext};

use super::{full_name, spec_of};
use crate::limits::GROUPS_MAX;
use crate::runtime::plan::{CapabilitySet, Seccomp, UserPlan};

/// A user as found in the image's own files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ImageUser {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups from `/etc/group`.
    pub groups: Vec<u32>,
    pub home: Option<String>,
    /// Set if the image's `USER` is a name, which `runAsNonRoot` does not accept.
    pub name: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Privileges {
    pub user: UserPlan,
    pub capabilities: CapabilitySet,
    pub seccomp: Seccomp,
    pub privileged: bool,
    /// Nothing in `/proc` and `/sys` is hidden or read-only.
    pub unmasked_proc: bool,
    pub no_new_privileges: bool,
    pub read_only_root: bool,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum SecurityError {
    /// `runAsNonRoot` is violated, or cannot be verified.
    #[error("{0}")]
    Root(String),
    #[error("{0} is not a user or group id")]
    Id(i64),
    #[error("the user is in {0} groups, which exceeds the limit of {GROUPS_MAX}")]
    Groups(usize),
    #[error("unknown capability {0:?}")]
    Capability(String),
    #[error("cannot load seccomp profile {0}")]
    Seccomp(String),
    #[error("securityContext.procMount: Unmasked requires hostUsers: false")]
    Unmasked,
}

/// The effective `runAsUser`, which the caller looks up in the image for [`resolve`].
pub(crate) fn requested_uid(spec: &PodSpec, container: &Container) -> Option<i64> {
    let own = container
        .security_context
        .as_ref()
        .and_then(|context| context.run_as_user);
    own.or_else(|| {
        spec.security_context
            .as_ref()
            .and_then(|context| context.run_as_user)
    })
}

/// `image_user` is the image's entry for [`requested_uid`] or, without one, for its `USER`.
pub(crate) fn resolve(
    pod: &Pod,
    container: &Container,
    image_user: &ImageUser,
    read_profile: impl Fn(&str) -> Result<String, String>,
) -> Result<Privileges, SecurityError> {
    let pod_default = PodSecurityContext::default();
    let own_default = SecurityContext::default();
    let spec = spec_of(pod);
    let shared = spec.security_context.as_ref().unwrap_or(&pod_default);
    let own = container.security_context.as_ref().unwrap_or(&own_default);

    let wants_unmasked = own.proc_mount.as_deref() == Some("Unmasked");
    if wants_unmasked && spec.host_users != Some(false) {
        return Err(SecurityError::Unmasked);
    }

    let user = user(shared, own, image_user)?;
    if own.run_as_non_root.or(shared.run_as_non_root) == Some(true) {
        verify_non_root(requested_uid(spec, container), image_user).map_err(|what| {
            SecurityError::Root(format!(
                "{what} (pod: \"{}\", container: {})",
                full_name(pod),
                container.name
            ))
        })?;
    }

    let privileged = own.privileged == Some(true);
    let capabilities = if privileged {
        CapabilitySet::all()
    } else {
        capabilities(own)?
    };

    let profile = own
        .seccomp_profile
        .as_ref()
        .or(shared.seccomp_profile.as_ref());
    let seccomp = match profile.map(|profile| (profile.type_.as_str(), &profile.localhost_profile))
    {
        _ if privileged => Seccomp::Unconfined,
        None | Some(("RuntimeDefault", _)) => Seccomp::RuntimeDefault,
        Some(("Unconfined", _)) => Seccomp::Unconfined,
        Some(("Localhost", Some(name))) => {
            Seccomp::Custom(read_profile(name).map_err(SecurityError::Seccomp)?)
        }
        Some((other, _)) => return Err(SecurityError::Seccomp(format!("of type {other}"))),
    };

    Ok(Privileges {
        user,
        no_new_privileges: own.allow_privilege_escalation == Some(false),
        capabilities,
        seccomp,
        privileged,
        unmasked_proc: privileged || wants_unmasked,
        read_only_root: own.read_only_root_filesystem == Some(true),
    })
}

/// The error texts match a kubelet's.
fn verify_non_root(requested_uid: Option<i64>, image_user: &ImageUser) -> Result<(), String> {
    match (requested_uid, &image_user.name) {
        (Some(0), _) => Err("container's runAsUser breaks non-root policy".to_owned()),
        (Some(_), _) => Ok(()),
        (None, Some(name)) => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root"
        )),
        (None, None) if image_user.uid == 0 => {
            Err("container has runAsNonRoot and image will run as root".to_owned())
        }
        (None, None) => Ok(()),
    }
}

/// Rejects ids outside Kubernetes' range. The kernel takes 4294967295 as "unchanged", so the
/// process would stay root (CVE-2024-40635).
fn id(number: i64) -> Result<u32, SecurityError> {
    i32::try_from(number)
        .ok()
        .and_then(|number| u32::try_from(number).ok())
        .ok_or(SecurityError::Id(number))
}

fn user(
    pod: &PodSecurityContext,
    own: &SecurityContext,
    image: &ImageUser,
) -> Result<UserPlan, SecurityError> {
    let uid = id(own
        .run_as_user
        .or(pod.run_as_user)
        .unwrap_or(image.uid.into()))?;
    let gid = id(own
        .run_as_group
        .or(pod.run_as_group)
        .unwrap_or(image.gid.into()))?;

    let of_image: &[u32] = if pod.supplemental_groups_policy.as_deref() == Some("Strict") {
        &[]
    } else {
        &image.groups
    };
    let of_pod = pod
        .supplemental_groups
        .iter()
        .flatten()
        .chain(&pod.fs_group)
        .copied();
    let mut groups = of_image
        .iter()
        .map(|group| i64::from(*group))
        .chain(of_pod)
        .map(id)
        .collect::<Result<Vec<_>, _>>()?;

    // Otherwise a set-group-id program could leave the group and bypass permissions denied to it
    // (CVE-2022-36109, CVE-2023-25173).
    groups.push(gid);
    groups.sort_unstable();
    groups.dedup();
    if groups.len() > GROUPS_MAX {
        return Err(SecurityError::Groups(groups.len()));
    }
    Ok(UserPlan { uid, gid, groups })
}

fn capabilities(own: &SecurityContext) -> Result<CapabilitySet, SecurityError> {
    let Some(wanted) = &own.capabilities else {
        return Ok(CapabilitySet::default());
    };
    let add = wanted.add.as_deref().unwrap_or_default();
    let drop = wanted.drop.as_deref().unwrap_or_default();
    CapabilitySet::default()
        .adjusted(add, drop)
        .map_err(|error| SecurityError::Capability(error.0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(
        pod: serde_json::Value,
        own: serde_json::Value,
        image: ImageUser,
    ) -> Result<Privileges, SecurityError> {
        let container: Container =
            serde_json::from_value(json!({"name": "c", "securityContext": own})).unwrap();
        resolve(
            &pod_with(json!({"containers": [], "securityContext": pod})),
            &container,
            &image,
            no_profile,
        )
    }

    fn pod_with(spec: serde_json::Value) -> Pod {
        let metadata = json!({"name": "p", "namespace": "ns", "uid": "u1"});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn no_profile(name: &str) -> Result<String, String> {
        Err(name.to_owned())
    }

    #[test]
    fn the_container_overrides_the_pod_and_the_pod_the_image() {
        let image = ImageUser {
            uid: 7,
            gid: 8,
            groups: vec![9],
            ..ImageUser::default()
        };
        let plain = check(json!({}), json!({}), image.clone()).unwrap();
        assert_eq!(
            plain.user,
            UserPlan {
                uid: 7,
                gid: 8,
                groups: vec![8, 9]
            }
        );

        let overridden = check(
            json!({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3, "supplementalGroups": [4, 3]}),
            json!({"runAsUser": 5}),
            image,
        )
        .unwrap();
        assert_eq!(
            overridden.user,
            UserPlan {
                uid: 5,
                gid: 2,
                groups: vec![2, 3, 4, 9]
            }
        );
    }

    #[test]
    fn ids_that_would_leave_a_process_root_are_rejected() {
        const UNCHANGED: u32 = u32::MAX;
        let id = Err(SecurityError::Id(UNCHANGED.into()));
        let image = |uid, gid, groups| ImageUser {
            uid,
            gid,
            groups,
            ..ImageUser::default()
        };
        for image in [
            image(UNCHANGED, 0, vec![]),
            image(1, UNCHANGED, vec![]),
            image(1, 1, vec![UNCHANGED]),
        ] {
            assert_eq!(check(json!({"runAsNonRoot": true}), json!({}), image), id);
        }
        assert_eq!(
            check(
                json!({}),
                json!({"runAsUser": UNCHANGED}),
                ImageUser::default()
            ),
            id
        );
        assert_eq!(
            check(
                json!({"runAsUser": 4_294_967_296_i64}),
                json!({}),
                ImageUser::default()
            ),
            Err(SecurityError::Id(4_294_967_296))
        );
        assert_eq!(
            check(json!({"fsGroup": -1}), json!({}), ImageUser::default()),
            Err(SecurityError::Id(-1))
        );
        assert!(
            check(
                json!({"runAsUser": i32::MAX}),
                json!({}),
                ImageUser::default()
            )
            .is_ok()
        );

        let many = image(1, 1, (0..1 << 17).collect());
        assert_eq!(
            check(json!({}), json!({}), many),
            Err(SecurityError::Groups(1 << 17))
        );
    }

    #[test]
    fn non_root_is_verified() {
        let named = ImageUser {
            uid: 7,
            name: Some("app".into()),
            ..ImageUser::default()
        };
        let error = |own, image| {
            check(json!({"runAsNonRoot": true}), own, image)
                .unwrap_err()
                .to_string()
        };

        assert_eq!(
            error(json!({}), named.clone()),
            "container has runAsNonRoot and image has non-numeric user (app), cannot verify user is non-root \
             (pod: \"p_ns(u1)\", container: c)"
        );
        assert_eq!(
            error(json!({}), ImageUser::default()),
            "container has runAsNonRoot and image will run as root (pod: \"p_ns(u1)\", container: c)"
        );
        assert_eq!(
            error(json!({"runAsUser": 0}), named),
            "container's runAsUser breaks non-root policy (pod: \"p_ns(u1)\", container: c)"
        );
        assert!(
            check(
                json!({"runAsNonRoot": true}),
                json!({"runAsUser": 5}),
                ImageUser::default()
            )
            .is_ok()
        );
    }

    #[test]
    fn only_a_pod_with_its_own_users_sees_all_of_proc() {
        let unmasked = check(
            json!({}),
            json!({"procMount": "Unmasked"}),
            ImageUser::default(),
        );
        assert_eq!(unmasked, Err(SecurityError::Unmasked));

        let pod = pod_with(json!({"containers": [], "hostUsers": false}));
        let container = json!({"name": "c", "securityContext": {"procMount": "Unmasked"}});
        let container: Container = serde_json::from_value(container).unwrap();
        assert!(
            resolve(&pod, &container, &ImageUser::default(), no_profile)
                .unwrap()
                .unmasked_proc
        );
        assert!(
            !resolve(
                &pod,
                &Container::default(),
                &ImageUser::default(),
                no_profile
            )
            .unwrap()
            .unmasked_proc
        );
    }

    #[test]
    fn privileges() {
        let plain = check(
            json!({}),
            json!({"capabilities": {"drop": ["ALL"], "add": ["SYS_ADMIN"]}, "allowPrivilegeEscalation": false}),
            ImageUser::default(),
        )
        .unwrap();
        assert!(
            plain.no_new_privileges
                && plain.capabilities.contains("SYS_ADMIN")
                && !plain.capabilities.contains("KILL")
        );

        let privileged =
            check(json!({}), json!({"privileged": true}), ImageUser::default()).unwrap();
        assert!(
            privileged.privileged
                && !privileged.no_new_privileges
                && privileged.capabilities == CapabilitySet::all()
        );
        assert_eq!(privileged.seccomp, Seccomp::Unconfined);

        let localhost =
            json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "x.json"}});
        assert_eq!(
            check(localhost, json!({}), ImageUser::default()),
            Err(SecurityError::Seccomp("x.json".into()))
        );
    }
}
