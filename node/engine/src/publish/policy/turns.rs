//! Which machines install in turns.

use updraft_protocol::rollout::RollingGroup;

use super::Next;
use super::assign::list;

impl Next<'_> {
    pub(super) fn set_turns(&mut self, groups: &[RollingGroup]) {
        self.policy.turns = groups.to_vec();
        self.tell("groups that install in turns", |policy| list(&policy.turns));
        // What one channel says of a group holds for all products.
        for ((product, channel), policy) in &self.view.channels {
            let is_this = product == self.product && channel == self.channel;
            for other in policy.turns.iter().filter(|_| !is_this) {
                let is_same = |group: &&RollingGroup| (&group.key, &group.value) == (&other.key, &other.value);
                let is_meant = self.before.turns.iter().chain(groups).any(|group| is_same(&group));
                if is_meant && groups.iter().find(is_same).is_none_or(|group| group.at_once > other.at_once) {
                    self.warnings.push(format!("{product}:{channel} has {other}, and the smallest number holds"));
                }
            }
        }
    }
}
