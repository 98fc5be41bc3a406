//! The regions of `trefoild dev --regions`, which `DIR/regions.toml` keeps for later starts.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shape::Place;
use super::{DevError, DevOptions, io_error};

const FILE: &str = "regions.toml";

const ROUND_TRIP_DEFAULT_MS: u64 = 100;

/// The metadata log is tuned for voters up to this far apart.
const ROUND_TRIP_MAX_MS: u64 = 500;

/// The number of proxies grows with the square of the number of nodes.
pub(super) const NODES_MAX: usize = 30;

/// Two or more regions, and the round trip between any two.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Regions {
    pub names: Vec<String>,
    pub wan_rtt_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bucket_per_region: bool,
}

/// Parses the value of `--wan-rtt`.
pub(super) fn parse_round_trip(text: &str) -> Result<Duration, String> {
    let ms = text.strip_suffix("ms").unwrap_or(if text == "0" { text } else { "" }).parse();
    match ms {
        Ok(ms @ ..=ROUND_TRIP_MAX_MS) => Ok(Duration::from_millis(ms)),
        _ => Err(format!("expected whole milliseconds from 0ms to {ROUND_TRIP_MAX_MS}ms, such as 100ms")),
    }
}

impl Regions {
    /// The regions that the options and an earlier start agree on; `None` for a cluster in one region.
    pub(super) fn resolve(
        directory: &Path,
        options: &DevOptions,
        nodes_per_region: u32,
    ) -> Result<Option<Regions>, DevError> {
        let refuse = |reason: String| io_error("start a cluster in", directory)(io::Error::other(reason));
        let holds = |found: &str, option: &str| {
            refuse(format!("it holds a cluster in {found}; omit {option}, or choose another --dir"))
        };
        let mut regions = match (Regions::load(directory)?, options.regions.as_slice()) {
            (None, []) if options.wan_rtt.is_some() => {
                return Err(refuse("--wan-rtt needs --regions, such as --regions us,eu".to_owned()));
            }
            (None, []) if options.bucket_per_region => {
                return Err(refuse("--bucket-per-region needs --regions, such as --regions us,eu".to_owned()));
            }
            (None, []) => return Ok(None),
            (None, _) if directory.join(super::shape::FILE).exists() => return Err(holds("one region", "--regions")),
            (None, asked) => Regions {
                names: asked.to_vec(),
                wan_rtt_ms: ROUND_TRIP_DEFAULT_MS,
                bucket_per_region: options.bucket_per_region,
            },
            (Some(found), asked) if asked.is_empty() || asked == found.names => found,
            (Some(found), asked) => {
                return Err(holds(&format!("regions {}, not {}", found.names.join(","), asked.join(",")), "--regions"));
            }
        };

        if options.region.is_some() {
            return Err(holds(&format!("regions {}", regions.names.join(",")), "--region"));
        }
        if options.bucket_per_region && !regions.bucket_per_region {
            return Err(holds("regions that share one bucket", "--bucket-per-region"));
        }
        if let Some(round_trip) = options.wan_rtt {
            regions.wan_rtt_ms = round_trip.as_millis() as u64;
        }

        regions.check(nodes_per_region).map_err(refuse)?;
        Ok(Some(regions))
    }

    /// Adds the regions of spares, for this run.
    pub(super) fn with_nodes(mut self, directory: &Path, nodes: &[Place]) -> Result<Regions, DevError> {
        if nodes.len() > NODES_MAX {
            let reason = format!("with --regions a cluster has at most {NODES_MAX} nodes; ask for fewer --spares");
            return Err(io_error("start a cluster in", directory)(io::Error::other(reason)));
        }
        for node in nodes {
            if !self.names.contains(&node.region) {
                self.names.push(node.region.clone());
            }
        }
        Ok(self)
    }

    fn check(&self, nodes_per_region: u32) -> Result<(), String> {
        let names = &self.names;
        if names.len() < 2 {
            return Err("--regions needs two or more names; name a single region with --region".to_owned());
        }
        let nodes = names.len() * nodes_per_region as usize;
        if nodes > NODES_MAX {
            return Err(format!("with --regions a cluster has at most {NODES_MAX} nodes, and this one needs {nodes}"));
        }
        match (1..names.len()).find(|at| names[..*at].contains(&names[*at])) {
            Some(at) => Err(format!("--regions names {} twice", names[at])),
            None => Ok(()),
        }
    }

    fn load(directory: &Path) -> Result<Option<Regions>, DevError> {
        let file = directory.join(FILE);
        let parse = |text: String| toml::from_str(&text).map_err(|error| io::Error::other(error.message().to_owned()));
        match fs::read_to_string(&file).and_then(parse) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            loaded => loaded.map(Some).map_err(io_error("read", &file)),
        }
    }

    /// Writes the file, unless an earlier start has.
    pub(super) fn save(&self, directory: &Path) -> Result<(), DevError> {
        let file = directory.join(FILE);
        if file.exists() {
            return Ok(());
        }
        fs::create_dir_all(directory).map_err(io_error("create", directory))?;
        let text = toml::to_string(self).map_err(io::Error::other);
        text.and_then(|text| fs::write(&file, text)).map_err(io_error("write", &file))
    }
}
