//! Reports where instance settings differ from the desired values, and from each other.

use std::time::Duration;

use cfgserver_maintenance::rollout::{ConfigSurvey, FleetConfig, RolloutTarget, SettingsReport, SurveyedInstance};
use cfgserver_model::resp::request;

use crate::conversations::rollout::with_rollout_view;
use crate::conversations::settings::pairs;
use crate::conversations::{LeaderContext, all};

/// Timeout for reading all settings of an instance.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the rollout's progress, and the instances that differ from the desired settings.
pub fn report_settings(context: &dyn LeaderContext) -> SettingsReport {
    with_rollout_view(context, &context.state(), SettingsReport::new)
}

/// Queries all instances for the settings that match a pattern.
pub async fn survey_settings(context: &dyn LeaderContext, pattern: &str) -> FleetConfig {
    let state = context.state();
    // Redis Cluster nodes differ from groups by design, so survey them only if the fleet file has settings for them.
    let is_surveyed =
        |group: &RolloutTarget| !matches!(group, RolloutTarget::Shard(cluster, _) if cluster.config.redis.is_empty());
    let places = RolloutTarget::all(&state).into_iter().filter(is_surveyed).flat_map(|group| {
        let place = |address| {
            let place = SurveyedInstance { address, group: group.name() };
            (place, group.login(&state, address))
        };
        Vec::from_iter(group.instances().into_iter().map(place))
    });
    let asked = places.map(|(place, login)| async move {
        let asked = vec![request(["CONFIG", "GET", pattern])];
        (place, context.links().ask(login, asked, READ_TIMEOUT).await)
    });
    let replies: Vec<_> = all(asked).await;
    let mut survey = ConfigSurvey::default();
    for (place, replies) in replies {
        match replies.map(|replies| replies.into_iter().next().map(pairs)) {
            Ok(Some(Ok(settings))) => survey.add(&place, settings),
            Ok(Some(Err(refusal))) => survey.add_failure(&place, &refusal),
            Ok(None) => survey.add_failure(&place, "empty reply"),
            Err(error) => survey.add_failure(&place, &error.to_string()),
        }
    }
    let mut config = survey.finish();
    if pattern == "*" {
        config.same_settings.clear();
    }
    config
}
