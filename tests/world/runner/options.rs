//! The keys of `.ci/run soak world key=value ...`.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::gate;
use crate::swarm::{Pairs, Swarm, Switch, Switches};
use crate::{simulator, soak};

pub struct Options {
    /// No key chooses seeds or all switches, so those of [`gate`] run.
    pub is_gate: bool,
    /// `seed`, or `seeds` of them from `first` on.
    pub seeds: Range<u64>,
    /// `seconds`: no seed starts after this real time, except for `reach`. Without `seeds`, it is the only limit.
    pub duration: Option<Duration>,
    /// `threads`: how many seeds run at once.
    pub threads: u64,
    /// `only`: exactly these switches are on. `all=true` names all of them.
    only: Option<Switches>,
    /// `on`: these are on as well.
    on: Switches,
    /// `off`: these are off, unless a steered seed needs them.
    off: Switches,
    /// `meet`: faults and commands are timed so that these pairs meet.
    meet: Pairs,
    /// `days`: instead of commands and faults, so many days with resizes and deaths, and only the target as a command.
    days: Option<u32>,
    /// `real=true`: real time and scheduling, always with TLS and roles.
    pub is_real: bool,
    /// `binaries`: the directory of another build's `trefoild` and `trefoil`.
    pub binaries: PathBuf,
    /// `s3`: the loopback address of an S3 server that has the bucket `backups`. It needs `real=true`.
    pub s3: Option<SocketAddr>,
    /// `keep=true`: also keep the files of seeds that pass.
    pub keeps_files: bool,
    /// `trace=true`: print each seed's trace.
    pub prints_trace: bool,
    /// `shrink=true`: look for the fewest switches with which the first failure remains.
    pub shrinks: bool,
    /// `steer=true`: every second seed is steered to pairs that have not met, except those that need many nodes.
    pub steers: bool,
    /// `reach=true`: the same for all pairs, and the run fails if any never meet.
    pub requires_reach: bool,
}

impl Options {
    pub fn read() -> Options {
        let duration = soak::parameter("seconds").map(Duration::from_secs);
        let all = soak::is_set("all").then(|| Switches(Switch::ALL.iter().copied().collect()));
        let own_binaries = Path::new(env!("CARGO_BIN_EXE_trefoild")).parent().unwrap();

        let is_given = |key| soak::parameter::<String>(key).is_some();
        let options = Options {
            is_gate: !["seed", "seeds", "first", "seconds", "only", "all", "days"].into_iter().any(is_given),
            seeds: soak::seeds(if duration.is_some() { u32::MAX.into() } else { gate::SEED_COUNT }),
            duration,
            threads: soak::count("threads", 1),
            only: soak::parameter("only").or(all),
            on: soak::parameter("on").unwrap_or_default(),
            off: soak::parameter("off").unwrap_or_default(),
            meet: soak::parameter("meet").unwrap_or_default(),
            days: soak::parameter("days"),
            is_real: soak::is_set("real") || !simulator::IS_AVAILABLE,
            binaries: std::path::absolute(soak::parameter("binaries").unwrap_or(own_binaries.to_owned())).unwrap(),
            s3: soak::parameter("s3"),
            keeps_files: soak::is_set("keep"),
            prints_trace: soak::is_set("trace"),
            shrinks: soak::is_set("shrink"),
            steers: soak::is_set("steer") || soak::is_set("reach"),
            requires_reach: soak::is_set("reach"),
        };

        for program in ["trefoild", "trefoil"].map(|name| options.binaries.join(name)) {
            assert!(program.exists(), "{} does not exist; build with --workspace", program.display());
        }
        assert!(!(options.is_real && options.days.is_some()), "days pass only on virtual time");
        if let Some(s3) = options.s3 {
            assert!(options.is_real && s3.ip().is_loopback(), "s3={s3} needs real=true and a loopback address");
        }
        options
    }

    pub fn swarm(&self, seed: u64) -> Swarm {
        let drawn = if self.is_gate { gate::swarm(seed) } else { Swarm::draw(seed) };
        let Switches(mut on) = self.only.clone().unwrap_or(drawn.on);
        on.extend(&self.on.0);
        on.extend(self.is_real.then_some(Switch::Security));

        let on = &on - &self.off.0;
        let mut meet = &drawn.meet.0 | &self.meet.0;
        meet.retain(|(one, other)| on.contains(one) && on.contains(other));
        let swarm = Swarm { seed, on: Switches(on), meet: Pairs(meet), days: 0 };

        // In real time, the gate's day is an ordinary history.
        let days = if self.is_real { 0 } else { self.days.unwrap_or(drawn.days) };
        if days > 0 { swarm.unattended(days) } else { swarm }
    }
}
