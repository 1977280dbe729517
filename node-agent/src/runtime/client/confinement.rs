//! Decides whether a container starts with its AppArmor profile, without it, or not at all.

use crate::runtime::apparmor::{self, ProfileError};
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::AppArmor;
use crate::runtime::protocol::HAS_APPARMOR;

const OLD_SHIM: &str =
    "the pod was started by an older version of the agent, which supports no AppArmor profiles";

/// The profile for the shim to apply.
pub(super) async fn choose(
    wanted: Option<AppArmor>,
    attempt: u32,
    shim_version: u32,
    warn: impl FnOnce(String),
) -> Result<Option<AppArmor>, StartError> {
    let Some(profile) = wanted else {
        return Ok(None);
    };

    if shim_version < HAS_APPARMOR {
        // A container that has run unconfined restarts so, or the upgrade would break its pod.
        return if profile.is_demanded() && attempt == 0 {
            Err(StartError::new(Stage::Plan, OLD_SHIM))
        } else {
            Ok(None)
        };
    }

    match apparmor::provide(&profile).await {
        Ok(()) => Ok(Some(profile)),
        Err(error) if profile.is_demanded() => {
            Err(StartError::new(Stage::Privileges, error.to_string()))
        }
        Err(ProfileError::Unsupported(_)) => Ok(None),
        Err(error) => {
            warn(format!(
                "containers that name no profile run unconfined: {error}"
            ));
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_older_shim_restarts_its_containers_but_takes_no_new_demand() {
        let start = |profile, attempt| choose(Some(profile), attempt, HAS_APPARMOR - 1, drop);

        assert_eq!(start(AppArmor::DefaultIfAvailable, 0).await, Ok(None));
        assert_eq!(start(AppArmor::RuntimeDefault, 1).await, Ok(None));
        let refusal = start(AppArmor::RuntimeDefault, 0).await.unwrap_err();
        assert_eq!(refusal.message, OLD_SHIM);
    }
}
