//! Follows the expansion of a claim's volume, when it is mounted and with each refresh.

use k8s_openapi::api::core::v1::{Pod, Volume};
use parking_lot::Mutex;

use super::persistent::{self, Bound};
use super::{State, fs_group};
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::Note;
use crate::pod::driver::context::Context;
use crate::volume::claim::{self, Source};
use crate::volume::csi::{Access, CsiError, ExpansionOutcome};
use crate::volume::expansion;

/// A failure is an Event, and no reason to keep the pod from the data that it has.
pub(super) async fn follow(context: &Context, pod: &Pod, volume: &Volume, state: &Mutex<State>) {
    let Some((claim_name, _)) = claim::claim_of(pod, volume) else {
        return;
    };
    if !context.csi.may_expand(pod) {
        return;
    }

    // Boxed, so that the common volumes do not pay for these large futures.
    match Box::pin(persistent::bound(context, pod, volume, &claim_name)).await {
        Ok(bound) => Box::pin(expand(context, pod, bound, state)).await,
        Err(error) => warn_unless_outage!(
            claim = claim_name,
            error = error.to_string(),
            "cannot read the size of a volume"
        ),
    }
}

async fn expand(context: &Context, pod: &Pod, bound: Bound, state: &Mutex<State>) {
    let Bound {
        claim,
        volume,
        source: Source::Csi(csi),
    } = bound
    else {
        return;
    };

    let known_bytes = *state
        .lock()
        .size_bytes
        .get_or_insert(expansion::capacity_bytes(&claim));
    let Some(due) = expansion::due(&claim, &volume, known_bytes) else {
        return;
    };

    let access = if claim::is_block(&volume) {
        Access::Block
    } else {
        Access::Mount {
            group: fs_group(pod),
        }
    };
    let name = &csi.name;
    let size_bytes = due.size_bytes;
    let (is_warning, reason, message) =
        match context.csi.expand(pod, &csi, access, claim, due).await {
            Ok(ExpansionOutcome::Expanded) => {
                state.lock().size_bytes = Some(size_bytes);
                let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?}");
                (false, "FileSystemResizeSuccessful", message)
            }
            Ok(ExpansionOutcome::Unsupported) | Err(CsiError::ClaimChanged) => return,
            Err(error) => {
                let message = format!("NodeExpandVolume failed for volume {name:?} : {error}");
                (true, "VolumeResizeFailed", message)
            }
        };

    context.api.record(
        pod,
        Note {
            is_warning,
            reason,
            message,
            field_path: None,
        },
    );
}
