//! The state of the model, its events, and what must always hold.

use std::ops::Range;
use std::rc::Rc;

use pontoon_failover::authority::{self, Answer, Liveness, Observed, Recovery};
use pontoon_failover::node::{self, Mark, Note, Step};
use pontoon_failover::{Database, Phase, Record, Report, Status};

use crate::faults::Fault;
use crate::postgres::{Disk, Machine, Wal};
use crate::rules::Rule;

pub(crate) type Node = usize;
pub(crate) const NODES: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub dropped: Option<Rule>,
    pub machines: [Machine; NODES],
    /// The last record of each epoch. A manager that lags may send any of them.
    pub history: Rc<Vec<Record<Node>>>,
    /// Each node's last report. It may be from an earlier run or epoch.
    pub reports: [Option<Report>; NODES],
    pub is_recovering: bool,
    pub lacks_wal: Option<Node>,
    /// Earlier images of the disks.
    pub snapshots: Rc<[Option<Disk>; NODES]>,
    /// Whether a disk, or else the store, has gone back in time. Only one of them does.
    pub has_restored_disk: bool,
    pub has_restored_store: bool,
    /// The node whose last step no other one can observe.
    pub midway: Option<Node>,

    pub records: u64,
    pub acknowledged: Wal,
    /// Whether a server has acknowledged a commit while it lacked an acknowledged one.
    pub has_forked: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// The node takes a step, with the record at this place in the history.
    Run(Node, usize),
    /// The authority decides, and believes that both members are up.
    Decide,
    /// A leader that lags gives up on the standby or the primary, based on the record before.
    DecideLate(Liveness),
    Commit(Node),
    Reload(Node),
    Connect(Node),
    Stream(Node),
    Start(Node),
    Fault(Fault),
}

impl World {
    /// A running database on node 0 that has just got a standby on node 1.
    pub(crate) fn new() -> Self {
        let record = Record::new(1, 0, 0, 1);
        let note = Some(Note { record: record.clone(), mark: None });
        let mut world = Self { history: vec![record].into(), ..Self::default() };
        world.machines[0].disk = Disk { note, term: 1, ..Disk::default() };
        world.machines[0].is_writable = true;
        world
    }

    pub(crate) fn record(&self) -> &Record<Node> {
        self.history.last().expect("there is always a record")
    }

    pub(crate) fn lacks(&self, rule: Rule) -> bool {
        self.dropped == Some(rule)
    }

    /// Reports of earlier epochs only multiply the states, as long as nothing reads them.
    fn keeps_old_reports(&self) -> bool {
        self.lacks(Rule::ReportsCountInTheirEpoch)
            || self.lacks(Rule::RecordChangesByCompareAndSwap)
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        let mut events = vec![Event::Decide];
        if self.lacks(Rule::RecordChangesByCompareAndSwap) {
            events.extend([Liveness::Up, Liveness::Stalled].map(Event::DecideLate));
        }
        for (node, machine) in self.machines.iter().enumerate() {
            // A node that has never been a member has no task.
            let first = self.history.iter().position(|it| it.nodes().any(|it| *it == node));
            let first = first.or(machine.disk.note.as_ref().map(|_| 0));
            let Some(first) = first else { continue };
            events.extend(self.distinct_records(node, first).map(|at| Event::Run(node, at)));
            events.extend(machine.is_stopped.then_some(Event::Start(node)));
            if machine.is_writable {
                events.extend([Event::Commit(node), Event::Reload(node)]);
            }
            if machine.upstream.is_some() {
                events.extend([Event::Connect(node), Event::Stream(node)]);
            }
        }
        events
    }

    /// All records that aren't newer than a node's note have the same effect, so one stands for them.
    fn distinct_records(&self, node: Node, first: usize) -> Range<usize> {
        let note = self.machines[node].disk.note.as_ref();
        let noted = note.filter(|_| !self.lacks(Rule::OlderRecordsAreIgnored));
        let known = noted.and_then(|note| {
            self.history.iter().rposition(|record| record.epoch <= note.record.epoch)
        });
        known.unwrap_or(first)..self.history.len()
    }

    pub(crate) fn apply(&mut self, event: Event) {
        self.midway = None;
        match event {
            Event::Run(node, at) => self.run(node, at),
            Event::Decide if self.is_recovering => self.recover(),
            Event::Decide => self.decide([Liveness::Up; 2]),
            Event::DecideLate(liveness) => self.decide_late(liveness),
            Event::Commit(node) => self.commit(node),
            Event::Reload(node) => self.reload(node),
            Event::Connect(node) => self.connect(node),
            Event::Stream(node) => self.stream(node),
            Event::Start(node) => self.machines[node].is_stopped = false,
            Event::Fault(fault) => self.inflict(fault),
        }
    }

    fn run(&mut self, node: Node, at: usize) {
        let history = Rc::clone(&self.history);
        let received = &history[at];
        let mut note = self.machines[node].disk.note.clone();
        if self.lacks(Rule::OlderRecordsAreIgnored) {
            note.take_if(|note| note.record.epoch > received.epoch);
        }
        if let Some(note) = note.as_mut().filter(|_| self.lacks(Rule::StandbyReachesTheMark)) {
            note.mark = note.mark.map(|mark| Mark { position: 0, ..mark });
        }

        let record = note.as_ref().map_or(received, |note| &note.record);
        let mut database = self.observe(node, record.link);
        if let (Some(rule), Database::Running(server)) = (self.dropped, &mut database) {
            rule.hide_from_node(node, record, server);
        }
        let step = node::next(&node, received, note.as_ref(), database);
        self.take(node, record, step);
    }

    fn take(&mut self, node: Node, record: &Record<Node>, step: Step<Node>) {
        let gives_up = self.lacks(Rule::WaitingOnlyEndsWithANewerLink);
        let newest = self.record().epoch;
        let keeps_old_reports = self.keeps_old_reports();
        let checks_record = !self.lacks(Rule::RebuildNeedsTheCurrentRecord);
        let is_hidden = matches!(step, Step::SaveNote(_) | Step::SetTerm(_));
        self.midway = is_hidden.then_some(node);
        let machine = &mut self.machines[node];
        match step {
            Step::SaveNote(note) => machine.disk.note = Some(note),
            Step::SetTerm(term) => machine.disk.term = term,
            Step::WaitFor(link) => machine.disk.configured_link = link,
            Step::Promote => {
                machine.is_writable = true;
                self.disconnect(node);
            }
            Step::OpenLink(link) => machine.open_link = Some(link),
            Step::Mark(link) => self.mark(node, link),
            Step::Restart => self.shut_down(node),
            Step::Follow(link) => machine.upstream = Some((record.primary.node, link)),
            Step::Disconnect => self.disconnect(node),
            Step::Rebuild if record.epoch != newest && checks_record => {}
            Step::Rebuild => self.rebuild(node, record.primary.node, record.term),
            Step::Report(Report { status: Status::Blocked { .. }, .. }) if gives_up => {
                machine.disk.configured_link = None;
            }
            Step::Report(report) if report.epoch >= newest => self.reports[node] = Some(report),
            Step::Report(report) => self.reports[node] = keeps_old_reports.then_some(report),
        }
    }

    /// `liveness` is what the authority believes of the primary and of the standby.
    pub(crate) fn decide(&mut self, liveness: [Liveness; 2]) {
        let next = self.decision(self.record().clone(), liveness);
        self.store(next);
    }

    fn decide_late(&mut self, primary: Liveness) {
        let [.., before, current] = &self.history[..] else { return };
        let next = self.decision(before.clone(), [primary, Liveness::Up]);
        let next = next.filter(|next| next.epoch > before.epoch);
        self.store(next.map(|next| Record { epoch: current.epoch + 1, ..next }));
    }

    fn decision(&self, mut record: Record<Node>, liveness: [Liveness; 2]) -> Option<Record<Node>> {
        let standby = record.standby.as_ref().and_then(|standby| self.reports[standby.node]);
        let mut reports = [self.reports[record.primary.node], standby];
        if let Some(rule) = self.dropped {
            for report in reports.iter_mut().flatten() {
                rule.hide_from_authority(&mut record, report);
            }
        }
        let observed = |at: usize| Observed { report: reports[at], liveness: liveness[at] };
        authority::decide(&record, observed(0), observed(1))
    }

    /// Nothing but the recovery changes the record of a restored store.
    pub(crate) fn store(&mut self, next: Option<Record<Node>>) {
        let Some(next) = next.filter(|_| !self.is_recovering) else { return };
        if next.epoch != self.record().epoch && !self.keeps_old_reports() {
            self.reports = [None; NODES];
        }
        let history = Rc::make_mut(&mut self.history);
        history.pop_if(|last| last.epoch == next.epoch);
        history.push(next);
    }

    fn recover(&mut self) {
        let answer_of = |node: &Node| match &self.machines[*node].disk.note {
            Some(note) => Answer::Noted(&note.record),
            None => Answer::NoNote,
        };
        let mut record = self.record().clone();
        let recovered = loop {
            match authority::recover(&record, answer_of) {
                Recovery::Waiting => return,
                Recovery::Newer(newer) => record = newer,
                Recovery::Done(recovered) => break recovered,
            }
        };
        self.is_recovering = false;
        self.store(Some(recovered));
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.has_forked {
            return Err("two primaries have acknowledged different commits");
        }
        if self.is_recovering {
            return Ok(());
        }

        let record = self.record();
        let is_complete = |node: Node| self.acknowledged & !self.machines[node].disk.wal == 0;
        let primary = record.primary.node;
        // A restored disk lacks commits. Then the protocol only has to keep it from being used.
        let is_used = self.machines[primary].is_writable || !self.has_restored_disk;
        if is_used && !is_complete(primary) {
            return Err("the primary lacks an acknowledged commit");
        }
        let is_promotable = record.is_promotable() && !self.has_restored_disk;
        if is_promotable && !record.nodes().all(|node| is_complete(*node)) {
            return Err("a promotable standby lacks an acknowledged commit");
        }
        Ok(())
    }

    /// Runs without faults and commits, with current records, until nothing changes. Returns whether
    /// the standby is promotable then.
    pub(crate) fn settle(&mut self) -> Result<bool, &'static str> {
        for _ in 0..200 {
            let before = self.clone();
            for _ in 0..8 {
                let newest = self.history.len() - 1;
                for event in self.events() {
                    match event {
                        Event::Run(_, at) if at < newest => {}
                        Event::Commit(_) | Event::Decide => {}
                        event => self.apply(event),
                    }
                    self.check()?;
                }
            }
            self.apply(Event::Decide);
            if *self == before {
                return Ok(self.record().phase == Phase::Promotable);
            }
        }
        Err("the servers never come to rest")
    }
}
