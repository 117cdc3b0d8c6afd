//! Assignments: the machines that install a product although their own settings do not name it.

use std::collections::BTreeSet;

use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::MachineSelector;

use super::{PolicyEditor, comma_list};
use crate::io::CommandRefusal;

/// The product whose releases are Updraft itself.
pub const ITSELF: &str = "updraft";

/// The assignment of a new channel. Updraft itself is for all machines.
pub(super) fn default_assignment(product: &Product, channel: &Channel) -> BTreeSet<MachineSelector> {
    let is_itself = product.as_str() == ITSELF && *channel == Channel::stable();
    is_itself.then(MachineSelector::all).into_iter().collect()
}

/// The products that `product` replaces: those that it names, and those that they replaced. A machine that was off may
/// still have the oldest.
pub(crate) fn replaced(product: &Product, instead_of: impl Fn(&Product) -> BTreeSet<Product>) -> BTreeSet<Product> {
    let mut replaced = BTreeSet::new();
    let mut names = vec![product.clone()];
    while let Some(name) = names.pop() {
        names.extend(instead_of(&name).into_iter().filter(|old| old != product && replaced.insert(old.clone())));
    }
    replaced
}

impl PolicyEditor<'_> {
    pub(super) fn assign(
        &mut self,
        to: &BTreeSet<MachineSelector>,
        instead_of: &BTreeSet<Product>,
    ) -> Result<(), CommandRefusal> {
        let product = self.product;
        let channel = self.channel;
        let view = self.view;
        let replaced_by = |name: &Product| -> BTreeSet<Product> {
            view.channels_of(name).flat_map(|(_, policy)| policy.instead_of.iter().cloned()).collect()
        };
        for old in instead_of {
            if old == product || replaced(old, replaced_by).contains(product) {
                return Err(CommandRefusal::from(format!(
                    "{product} cannot replace {old}, because {old} replaces {product}"
                )));
            }
        }
        self.policy.assigned_to.extend(to.iter().cloned());
        self.policy.instead_of.extend(instead_of.iter().cloned());
        self.report("assigned to", |policy| comma_list(&policy.assigned_to));
        self.report("in place of", |policy| comma_list(&policy.instead_of));
        for (name, policy) in view.channels_of(product).filter(|(name, _)| *name != channel) {
            if let Some(both) = policy.assigned_to.intersection(to).next() {
                self.warnings.push(format!(
                    "{product}:{name} is assigned to {both}, too; a machine takes a product from one channel, and from `stable` last"
                ));
            }
        }
        Ok(())
    }

    /// Removes selectors from the assignment. It does not subtract machines from another selector.
    pub(super) fn unassign(&mut self, from: &BTreeSet<MachineSelector>) -> Result<(), CommandRefusal> {
        let name = self.name();
        let assigned = comma_list(&self.policy.assigned_to);
        if let Some(selector) = from.first()
            && self.policy.assigned_to.is_disjoint(from)
        {
            let is_for_all = self.policy.assigned_to.contains(&MachineSelector::all()) && !selector.is_compound();
            let advice = format!(
                "; to leave those machines out, run `updraft assign {name} --to 'all except {selector}'`, and then `updraft unassign {name} --all`"
            );
            return Err(CommandRefusal::NothingToDo(format!(
                "nothing changes: {name} is assigned to {assigned}, and not to {selector}{}",
                if is_for_all { advice.as_str() } else { "" }
            )));
        }
        self.policy.assigned_to.retain(|selector| !from.contains(selector));
        self.needs_confirmation = true;
        if self.policy.assigned_to.is_empty() {
            self.policy.instead_of.clear();
        }
        self.report("assigned to", |policy| comma_list(&policy.assigned_to));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn product(name: &str) -> Product {
        name.parse().expect("a name")
    }

    #[test]
    fn the_last_name_replaces_all_before_it_and_not_itself() {
        let instead_of = |name: &Product| match name.as_str() {
            "scribe" => BTreeSet::from([product("writer")]),
            "writer" => BTreeSet::from([product("editor")]),
            _ => BTreeSet::from([product("scribe")]),
        };
        assert_eq!(replaced(&product("scribe"), instead_of), BTreeSet::from([product("editor"), product("writer")]));
    }
}
