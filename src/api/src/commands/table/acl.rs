//! Command table entries for ACL.

use super::{ADMIN, EARLY_ROW, cluster, counted};
use crate::commands::acl;
use crate::commands::spec::Run::Plain;
use crate::commands::spec::{Spec, help};

const ACL_ROW: Spec = Spec { since: "6.0.0", group: "server", ..EARLY_ROW };

const ACL_ADMIN_ROW: Spec = Spec { flags: ADMIN, ..ACL_ROW };

pub(super) const REQUESTS: &[Spec] = &counted([
    Spec {
        name: "acl|cat",
        usage: "[<category>]",
        summary: "The categories of requests, or the requests of one.",
        run: Plain(acl::cat),
        ..ACL_ROW
    },
    Spec {
        name: "acl|deluser",
        usage: "<username> [<username> ...]",
        summary: "Deletes users, on every node, and closes their connections.",
        changes: cluster,
        run: Plain(acl::delete_user),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|dryrun",
        usage: "<username> <command> [<arg> ...]",
        summary: "Whether the user may do this.",
        is_private: true,
        since: "7.0.0",
        run: Plain(acl::dry_run),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|genpass",
        usage: "[<bits>]",
        summary: "Makes a password: random hex digits, 64 or as many as bits ask for.",
        run: Plain(acl::generate_password),
        ..ACL_ROW
    },
    Spec {
        name: "acl|getuser",
        usage: "<username>",
        summary: "What a user may do.",
        is_private: true,
        run: Plain(acl::get_user),
        ..ACL_ADMIN_ROW
    },
    Spec { name: "acl|help", flags: &["loading", "stale"], summary: "This text.", run: Plain(help), ..ACL_ROW },
    Spec {
        name: "acl|list",
        summary: "The users, as a configuration file has them.",
        is_private: true,
        run: Plain(acl::list),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|load",
        summary: "Refused: there is no ACL file. Users are kept by the cluster.",
        run: Plain(acl::no_file),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|log",
        usage: "[<count>|RESET]",
        summary: "What this node has denied lately: commands, channels and wrong passwords.",
        is_private: true,
        changes: acl::changes_of_log,
        run: Plain(acl::log),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|save",
        summary: "Refused: there is no ACL file. Users are kept by the cluster.",
        run: Plain(acl::no_file),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|setuser",
        usage: "<username> [<rule> ...]",
        summary: "Makes or changes a user, on every node.",
        changes: cluster,
        run: Plain(acl::set_user),
        ..ACL_ADMIN_ROW
    },
    Spec {
        name: "acl|users",
        summary: "The names of the users.",
        is_private: true,
        run: Plain(acl::users),
        ..ACL_ADMIN_ROW
    },
    Spec { name: "acl|whoami", summary: "The user of this connection.", run: Plain(acl::who_am_i), ..ACL_ROW },
]);
