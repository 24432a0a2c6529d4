//! The role that a client needs.

use crate::config::MongodbConfig;

/// A script for `mongosh` that creates the least role, and grants it to `user` if one is given. The user is looked up where
/// a login with `config` would look, or in `admin` with SRV records, whose TXT record usually says so.
pub fn role_script(config: &MongodbConfig, user: Option<&str>) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let (database, role) = (quoted(config.lease_database()), quoted(&config.collection()));
    let mut script = format!(
        "// Only the removal of unused records needs remove, only doctor listIndexes, and only a sharded cluster collStats.
db.getSiblingDB({database}).runCommand({{
  \"createRole\": {role},
  \"privileges\": [{{
    \"resource\": {{\"db\": {database}, \"collection\": {role}}},
    \"actions\": [\"find\", \"insert\", \"update\", \"remove\", \"listIndexes\", \"collStats\"]
  }}],
  \"roles\": []
}});
"
    );
    if let Some(user) = user {
        let (user, source) = (quoted(user), quoted(config.user_database()));
        script += &format!(
            "db.getSiblingDB({source}).runCommand({{\"grantRolesToUser\": {user}, \"roles\": [{{\"role\": {role}, \"db\": {database}}}]}});\n"
        );
    }
    script
}
