//! Which machines install the product because the seed says so.

use std::collections::BTreeSet;

use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::Assignee;

use super::Next;
use crate::io::CommandRefusal;

/// The product whose releases are Updraft itself.
pub const ITSELF: &str = "updraft";

/// To whom a product is assigned when its channel is made. Updraft itself is for all machines.
pub(super) fn assigned_at_first(product: &Product, channel: &Channel) -> BTreeSet<Assignee> {
    let is_itself = product.as_str() == ITSELF && *channel == Channel::stable();
    is_itself.then_some(Assignee::All).into_iter().collect()
}

pub(super) fn list(all: impl IntoIterator<Item = impl ToString>) -> String {
    let all: Vec<String> = all.into_iter().map(|one| one.to_string()).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

/// The products whose place one takes: those that it names, and those whose place they had taken. A machine that was away
/// may still have the first of them.
pub(crate) fn replaced(product: &Product, instead_of: impl Fn(&Product) -> BTreeSet<Product>) -> BTreeSet<Product> {
    let (mut replaced, mut names) = (BTreeSet::new(), vec![product.clone()]);
    while let Some(name) = names.pop() {
        names.extend(instead_of(&name).into_iter().filter(|old| old != product && replaced.insert(old.clone())));
    }
    replaced
}

impl Next<'_> {
    pub(super) fn assign(
        &mut self,
        to: &BTreeSet<Assignee>,
        instead_of: &BTreeSet<Product>,
    ) -> Result<(), CommandRefusal> {
        let (product, channel, view) = (self.product, self.channel, self.view);
        let replaced_by = |name: &Product| -> BTreeSet<Product> {
            view.channels_of(name).flat_map(|(_, policy)| policy.instead_of.iter().cloned()).collect()
        };
        for old in instead_of {
            if old == product || replaced(old, replaced_by).contains(product) {
                return Err(CommandRefusal::from(format!(
                    "{product} cannot take the place of {old}, because {old} is to take the place of {product}"
                )));
            }
        }
        self.policy.assigned_to.extend(to.iter().cloned());
        self.policy.instead_of.extend(instead_of.iter().cloned());
        self.tell("assigned to", |policy| list(&policy.assigned_to));
        self.tell("in place of", |policy| list(&policy.instead_of));
        for (name, policy) in view.channels_of(product).filter(|(name, _)| *name != channel) {
            if let Some(both) = policy.assigned_to.intersection(to).next() {
                self.warnings.push(format!(
                    "{product}:{name} is assigned to {both}, too; a machine takes a product from one channel, and from `stable` last"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn unassign(&mut self, from: &BTreeSet<Assignee>) {
        self.policy.assigned_to.retain(|assignee| !from.contains(assignee));
        if self.policy.assigned_to.is_empty() {
            self.policy.instead_of.clear();
        }
        self.tell("assigned to", |policy| list(&policy.assigned_to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn product(name: &str) -> Product {
        name.parse().expect("a name")
    }

    #[test]
    fn the_last_name_takes_the_place_of_all_before_it_and_not_of_itself() {
        let instead_of = |name: &Product| match name.as_str() {
            "scribe" => BTreeSet::from([product("writer")]),
            "writer" => BTreeSet::from([product("editor")]),
            _ => BTreeSet::from([product("scribe")]),
        };
        assert_eq!(replaced(&product("scribe"), instead_of), BTreeSet::from([product("editor"), product("writer")]));
    }
}
