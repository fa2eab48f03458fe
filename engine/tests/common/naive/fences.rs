//! Fences in the naive store. It keeps a list of all their changes, and takes the points from the engine.

use std::collections::BTreeMap;

use api::*;

use super::Naive;

#[derive(Default)]
pub struct Fences {
    /// The create revision and the lease of each name's holder.
    pub holders: BTreeMap<Vec<u8>, (i64, i64)>,
    /// The name of each raise, and `None` for each removal.
    changes: Vec<Option<Vec<u8>>>,
    /// Each point, with the number of changes before it.
    pub points: Vec<(u64, usize)>,
}

impl Fences {
    pub(super) fn admit(&self, fence: Option<Fence<'_>>) -> Result<(), Reject> {
        match fence {
            Some(it) if self.holders.get(it.name) != Some(&(it.create_revision, it.lease)) => {
                Err(Reject::Fenced)
            }
            _ => Ok(()),
        }
    }

    /// Keeps the point that the engine has returned, if any, and replaces it by the naive store's 0.
    pub fn take_point(&mut self, command: &Command<'_>, response: &mut Response) {
        if let (Command::Fence(FenceRequest::Begin { .. }), Response::Fence { number, .. }) =
            (command, response)
        {
            self.points.push((std::mem::take(number), self.changes.len()));
        }
    }
}

impl Naive {
    pub(super) fn fence(&mut self, request: &FenceRequest<'_>) -> Result<u64, Reject> {
        match *request {
            FenceRequest::Begin { .. } => {}
            FenceRequest::Verify { key, create_revision } => {
                let held = self.state().get(key).filter(|kv| kv.create == create_revision);
                held.ok_or(Reject::Fenced)?;
                self.cases.insert("verified");
            }
            FenceRequest::Raise { fence, .. } if self.fences.admit(Some(fence)).is_ok() => {}
            FenceRequest::Raise { fence, point } => {
                let Fences { holders, changes, points } = &mut self.fences;
                let (_, seen) = points.iter().find(|it| it.0 == point).ok_or(Reject::Fenced)?;
                let concerns = |change: &Option<Vec<u8>>| match change {
                    Some(name) => name == fence.name,
                    None => !holders.contains_key(fence.name),
                };
                if changes[*seen..].iter().any(concerns) {
                    self.cases.insert("late raise");
                    return Err(Reject::Fenced);
                }
                holders.insert(fence.name.to_vec(), (fence.create_revision, fence.lease));
                changes.push(Some(fence.name.to_vec()));
            }
            FenceRequest::Remove { prefix } => {
                let Fences { holders, changes, .. } = &mut self.fences;
                let before = holders.len();
                holders.retain(|name, _| !name.starts_with(prefix));
                if holders.len() < before {
                    changes.push(None);
                    self.cases.insert("removal");
                }
                return Ok((before - holders.len()) as u64);
            }
        }
        Ok(0)
    }
}
