//! `tidemark mirror alter`: change some options of a running mirror.

use clap::{ArgGroup, Args, ValueEnum};
use tidemark_client::Admin;
use tidemark_protocol::messages::{MirrorAction, MirrorConfig, MirrorWaiver};

use super::{IdOverlap, find, start::Checked};
use crate::{
    exit::{CliError, Exit},
    format::quantity,
    session::Session,
};

/// Change some options of a running mirror, and keep the others
///
/// It checks the source as `tidemark mirror start` does. A list replaces the earlier one. Topics that
/// are copied already stay in the mirror; exclude one and `tidemark mirror resync` it to drop it.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").arg("allow_id_overlap").required(true).multiple(true), after_help = "\
Examples:
  tidemark mirror alter kafka --throttle 200MiB
  tidemark mirror alter kafka --groups 'shop*' --unset throttle")]
pub(crate) struct AlterArgs {
    /// The mirror
    #[arg(value_name = "NAME")]
    name: String,

    /// Topics to copy; * matches anything
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', group = "change")]
    topics: Option<Vec<String>>,

    /// Topics to leave out
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', group = "change")]
    exclude: Option<Vec<String>>,

    /// Groups to copy
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', group = "change")]
    groups: Option<Vec<String>>,

    /// Groups to leave out
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', group = "change")]
    exclude_groups: Option<Vec<String>>,

    /// Most bytes per second that the whole cluster copies
    #[arg(long, value_name = "BYTES", value_parser = quantity::parse_bytes, group = "change")]
    throttle: Option<u64>,

    /// Also copy ACLs and quotas
    #[arg(long, group = "change")]
    access: bool,

    /// Options to reset to their defaults
    #[arg(long, value_name = "OPTION", value_delimiter = ',', group = "change")]
    unset: Vec<Unset>,

    #[command(flatten)]
    overlap: IdOverlap,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Unset {
    Topics,
    Exclude,
    Groups,
    ExcludeGroups,
    Throttle,
    Access,
}

impl AlterArgs {
    fn apply(self, config: &mut MirrorConfig) {
        for option in self.unset {
            match option {
                Unset::Topics => config.topics.clear(),
                Unset::Exclude => config.exclude.clear(),
                Unset::Groups => config.groups.include.clear(),
                Unset::ExcludeGroups => config.groups.exclude.clear(),
                Unset::Throttle => config.throttle = None,
                Unset::Access => config.copies_access = false,
            }
        }
        for (list, given) in [
            (&mut config.topics, self.topics),
            (&mut config.exclude, self.exclude),
            (&mut config.groups.include, self.groups),
            (&mut config.groups.exclude, self.exclude_groups),
        ] {
            if let Some(given) = given {
                *list = given;
            }
        }
        config.throttle = self.throttle.or(config.throttle).filter(|bytes| *bytes > 0);
        config.copies_access |= self.access;
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: AlterArgs,
) -> Result<Exit, CliError> {
    let mirror = find(admin, &args.name).await?;
    let mut config = mirror.config;
    let mut waivers = vec![MirrorWaiver::DroppedOptions];
    waivers.extend(args.overlap.waiver());
    args.apply(&mut config);
    let action = MirrorAction::Start { config, adopt: false };
    Checked::ask(admin, &mirror.name, action, &waivers).await?.print(session)
}
