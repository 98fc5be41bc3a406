//! The token ranges that lose data in a restore with `--skip-damaged`.

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{LostRange, RestorePlan};

pub(crate) fn to_json(plan: &RestorePlan) -> Json {
    let range = |LostRange { table, object, first_token, last_token }: &LostRange| {
        json!({
            "table": table, "object": object,
            "first_token": first_token, "last_token": last_token,
        })
    };
    plan.lost_ranges.iter().map(range).collect()
}
