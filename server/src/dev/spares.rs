//! `trefoild dev --spares`: nodes that join the running cluster. `DIR/spares.toml` keeps their zones for later starts.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Channel;
use trefoil_proto::v1::CreateJoinTokenRequest;
use trefoil_proto::v1::join_tokens_client::JoinTokensClient;

use super::connection::request;
use super::shape::{Place, Shape};
use super::{DevError, DevOptions, RETRY_PAUSE, START_TIMEOUT, io_error};

const FILE: &str = "spares.toml";

/// Each spare uses its token at once.
const TOKEN_VALID_S: u32 = 600;

/// The spares in the order of their numbers, which follow those of the initial members.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Spares {
    spares: Vec<Spare>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Spare {
    region: String,
    zone: String,
}

/// Returns the spares of earlier starts, and as many new ones as `--spares` asks for beyond them.
pub(super) fn resolve(
    directory: &Path,
    shape: Shape,
    founders: &[Place],
    options: &DevOptions,
) -> Result<Vec<Place>, DevError> {
    let file = directory.join(FILE);
    let parse = |text: String| toml::from_str(&text).map_err(|error| io::Error::other(error.message().to_owned()));
    let Spares { mut spares } = match fs::read_to_string(&file).and_then(parse) {
        Err(error) if error.kind() == ErrorKind::NotFound => Spares::default(),
        loaded => loaded.map_err(io_error("read", &file))?,
    };

    let mut zones: Vec<Spare> = Vec::new();
    for founder in founders {
        let region = options.spare_region.as_ref().unwrap_or(&founder.region).clone();
        let zone = Spare { region, zone: founder.zone.clone() };
        if !zones.contains(&zone) {
            zones.push(zone);
        }
    }

    let present = spares.iter().filter(|spare| zones.contains(spare)).count();
    spares.extend(zones.into_iter().cycle().take(options.spares.into()).skip(present));
    shape.check_ports((founders.len() + spares.len()) as u32)?;

    let place = |(index, Spare { region, zone })| shape.place(directory, index, region, zone);
    Ok((founders.len() as u32..).zip(spares).map(place).collect())
}

/// Records the spares for later starts.
pub(super) fn save(directory: &Path, places: &[Place]) -> Result<(), DevError> {
    if places.is_empty() {
        return Ok(());
    }
    let spares = places.iter().map(|place| Spare { region: place.region.clone(), zone: place.zone.clone() }).collect();
    let file = directory.join(FILE);
    let text = toml::to_string(&Spares { spares }).map_err(io::Error::other);
    text.and_then(|text| fs::write(&file, text)).map_err(io_error("write", &file))
}

/// Creates a token for one node. The metadata log may still be electing a leader.
pub(super) async fn token(channel: Channel) -> io::Result<String> {
    let mut tokens = JoinTokensClient::new(channel);
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match tokens.create(request(CreateJoinTokenRequest { valid_s: TOKEN_VALID_S, uses: 1 })).await {
            Ok(created) => return Ok(created.into_inner().token),
            Err(status) if status.code() != Code::FailedPrecondition && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(status) => return Err(io::Error::other(status.message().to_owned())),
        }
    }
}
