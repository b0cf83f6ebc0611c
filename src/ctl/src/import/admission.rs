//! Puts the new groups of an import to the leader's check, and marks those that are refused.

use std::collections::BTreeMap;

use cfgserver_client::login::ClusterClient;
use cfgserver_maintenance::fleet::FleetPlan;
use cfgserver_model::{Endpoint, GroupName};

use super::{GroupPlan, ImportChange, ImportPlan, SentinelEndpoint, tls_only};
use crate::admission::{self, Candidate, Verdict};

const BEHIND_TLS: &str = "its primary accepts only TLS, but the source lacks tls-replication yes: add it with \
    cfgserver group add NAME HOST:PORT --set tls=yes";
/// So many groups are checked within the time of one request, even if all their hosts are down.
const GROUPS_AT_ONCE: usize = 1_000;

/// The result of checking the new groups of an import.
#[derive(Default)]
pub(super) struct Admission {
    /// The reason against each refused group, by its name.
    refused: BTreeMap<String, String>,
    /// The leader's warnings, and the Sentinels that it has found.
    pub(super) verdict: FleetPlan,
}

impl Admission {
    pub(super) async fn of(nodes: &ClusterClient, plan: &ImportPlan) -> anyhow::Result<Self> {
        let behind_tls = tls_only::among(&plan.new_primaries()).await;
        let mut all = Self::default();
        for groups in plan.groups.chunks(GROUPS_AT_ONCE) {
            let mut candidates = Vec::new();
            for group in groups {
                if group.change.new_group().is_some_and(|new| behind_tls.contains(&new.primary)) {
                    all.refused.insert(group.name.clone(), BEHIND_TLS.to_owned());
                } else {
                    candidates.extend(candidate(group));
                }
            }
            all.add(admission::ask(nodes, candidates).await?);
        }
        Ok(all)
    }

    fn add(&mut self, Verdict { plan: verdict, unchecked }: Verdict) {
        for refusal in verdict.refused {
            self.refused.extend(refusal.place.last().map(|name| (name.clone(), refusal.lines.join("; "))));
        }
        for line in verdict.mind.into_iter().chain(unchecked) {
            if !self.verdict.mind.contains(&line) {
                self.verdict.mind.push(line);
            }
        }
        self.verdict.sentinels.extend(verdict.sentinels);
        self.verdict.unseen_sentinels.extend(verdict.unseen_sentinels);
    }

    /// Marks the refused groups in a plan.
    pub(super) fn mark(&self, plan: &mut ImportPlan) {
        for group in &mut plan.groups {
            if let Some(why) = self.refused.get(&group.name) {
                group.change = ImportChange::Refused(why.clone());
            }
        }
    }

    pub(super) fn warnings(&self) -> String {
        self.verdict.mind.iter().map(|line| format!("Warning: {line}\n")).collect()
    }
}

fn candidate(group: &GroupPlan) -> Option<Candidate> {
    let new = group.change.new_group()?;
    let primary: Endpoint = match &new.primary {
        SentinelEndpoint::Ip(address) => (*address).into(),
        named => named.to_string().parse().ok()?,
    };
    let mut settings = Vec::new();
    for (option, value) in &new.settings {
        // Each renamed command repeats the option.
        for words in value.to_args(option).chunks(3) {
            let values: Vec<&str> = words.iter().skip(1).map(String::as_str).collect();
            settings.extend(admission::setting(option, &values));
        }
    }
    Some(Candidate { name: GroupName::new(&group.name).ok()?, primary, settings })
}
