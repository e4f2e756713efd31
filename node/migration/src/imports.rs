//! One worker's incoming slot migrations, each with a separate key space for its imported keys.

use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::migration::SlotImporter;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;

#[derive(Default)]
pub struct Imports(Vec<Import>);

struct Import {
    name: NodeId,
    slots: SlotSet,
    importer: SlotImporter,
    /// When progress was last reported to the control thread.
    reported_ms: u64,
    has_failed: bool,
    /// The imported keys are in the log only if this node has been the primary throughout.
    period: u64,
}

impl Imports {
    pub fn begin(&mut self, name: NodeId, slots: SlotSet, importer: SlotImporter, period: u64) {
        self.0.push(Import { name, slots, importer, reported_ms: 0, has_failed: false, period });
    }

    pub fn has_any_of(&self, slots: &SlotSet) -> bool {
        self.0.iter().any(|import| import.slots.without(slots) != import.slots)
    }

    pub fn slots(&self, name: NodeId) -> Option<&SlotSet> {
        self.0.iter().find(|import| import.name == name).map(|import| &import.slots)
    }

    pub fn period(&self, name: NodeId) -> Option<u64> {
        self.0.iter().find(|import| import.name == name).map(|import| import.period)
    }

    pub fn keyspaces(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.0.iter_mut().map(|import| import.importer.keyspace())
    }

    /// Accepts a batch of commands unless the import has failed. Returns the importer that runs
    /// them, and whether a progress report is due.
    pub fn accept(&mut self, name: NodeId, now_ms: u64) -> Option<(&mut SlotImporter, bool)> {
        const REPORT_MS: u64 = 100;
        let import = self.find(name).filter(|import| !import.has_failed)?;
        let is_report_due = now_ms >= import.reported_ms + REPORT_MS;
        if is_report_due {
            import.reported_ms = now_ms;
        }
        Some((&mut import.importer, is_report_due))
    }

    pub fn fail(&mut self, name: NodeId) {
        if let Some(import) = self.find(name) {
            import.has_failed = true;
        }
    }

    /// Deletes a batch of a failed import's keys, and returns the commands to log for that, or `None`
    /// if it has no keys left.
    pub fn drop_some(&mut self, name: NodeId) -> Option<PropagatedCommands> {
        const KEYS_MAX: usize = 500;
        let importer = &mut self.find(name)?.importer;
        importer.drop_some(KEYS_MAX).then(|| importer.propagated().take())
    }

    pub fn remove(&mut self, name: NodeId) -> Option<SlotImporter> {
        self.0.extract_if(.., |it| it.name == name).last().map(|import| import.importer)
    }

    /// Returns the imports that have not failed and that `is_chosen` accepts by name and slots.
    pub fn matching(&self, is_chosen: impl Fn(NodeId, &SlotSet) -> bool) -> Vec<(NodeId, SlotSet)> {
        let chosen = self.0.iter().filter(|it| !it.has_failed && is_chosen(it.name, &it.slots));
        chosen.map(|import| (import.name, import.slots.clone())).collect()
    }

    fn find(&mut self, name: NodeId) -> Option<&mut Import> {
        self.0.iter_mut().find(|import| import.name == name)
    }
}
