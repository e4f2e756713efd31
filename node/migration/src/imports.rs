//! One worker's incoming slot migrations, each with a separate key space for its imported keys.

use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::migration::SlotImporter;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;

/// The incoming slot migrations of one worker.
#[derive(Default)]
pub struct Imports(Vec<Import>);

struct Import {
    name: NodeId,
    slots: SlotSet,
    importer: SlotImporter,
    /// When progress was last reported to the control thread.
    reported_ms: u64,
    has_failed: bool,
    /// The synchronous period in which the import began. If it has ended, the node has not been the
    /// primary throughout, and its log may lack imported keys.
    period: u64,
}

impl Imports {
    /// Adds the import `name`, which began in `period`.
    pub fn begin(&mut self, name: NodeId, slots: SlotSet, importer: SlotImporter, period: u64) {
        self.0.push(Import { name, slots, importer, reported_ms: 0, has_failed: false, period });
    }

    /// Returns whether any import, even a failed one, includes one of `slots`.
    pub fn has_any_of(&self, slots: &SlotSet) -> bool {
        self.0.iter().any(|import| import.slots.without(slots) != import.slots)
    }

    /// Returns the slots of the import `name`.
    pub fn slots(&self, name: NodeId) -> Option<&SlotSet> {
        self.0.iter().find(|import| import.name == name).map(|import| &import.slots)
    }

    /// Returns the synchronous period in which the import `name` began.
    pub fn period(&self, name: NodeId) -> Option<u64> {
        self.0.iter().find(|import| import.name == name).map(|import| import.period)
    }

    /// Returns the key space of each import.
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

    /// Makes the import `name` refuse further commands. Its keys remain until they are dropped.
    pub fn fail(&mut self, name: NodeId) {
        if let Some(import) = self.find(name) {
            import.has_failed = true;
        }
    }

    /// Deletes a batch of a failed import's keys, and returns the commands to log for that, or
    /// `None` if it has no keys left.
    pub fn drop_some(&mut self, name: NodeId) -> Option<PropagatedCommands> {
        const KEYS_MAX: usize = 500;
        let importer = &mut self.find(name)?.importer;
        if !importer.drop_some(KEYS_MAX) {
            return None;
        }
        Some(importer.propagated().take())
    }

    /// Ends the import `name`, and returns its importer with the keys that it still has.
    pub fn remove(&mut self, name: NodeId) -> Option<SlotImporter> {
        self.0.extract_if(.., |import| import.name == name).last().map(|import| import.importer)
    }

    /// Returns the imports that have not failed and that `is_chosen` accepts by name and slots.
    pub fn matching(&self, is_chosen: impl Fn(NodeId, &SlotSet) -> bool) -> Vec<(NodeId, SlotSet)> {
        self.0
            .iter()
            .filter(|import| !import.has_failed && is_chosen(import.name, &import.slots))
            .map(|import| (import.name, import.slots.clone()))
            .collect()
    }

    fn find(&mut self, name: NodeId) -> Option<&mut Import> {
        self.0.iter_mut().find(|import| import.name == name)
    }
}
