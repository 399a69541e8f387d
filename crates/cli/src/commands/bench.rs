//! `dyn bench`

use std::path::PathBuf;

use clap::Args;
use dynkv_bench::{Report, Settings, TemporaryCluster, measure};
use dynkv_client::proto::check_bucket_name;
use dynkv_client::{Client, ClusterFile};
use dynkv_daemon::signals::Stop;

use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::output;
use crate::quorum::{DataConnection, WriteQuorum, parse_count};

/// Measure the speed of a cluster
///
/// Writes keys to a bucket, then reads and overwrites them in phases like those of the YCSB
/// benchmark, and prints latencies, throughput and costs. With --dev it starts a temporary cluster
/// of three processes and removes it afterwards. Otherwise it uses the cluster of --cluster, and
/// the keys stay in the bucket.
///
/// Phases: load (writes every key once), a (half gets, half puts), b (95 % gets, 5 % puts), c
/// (gets), d (95 % gets of the latest keys, 5 % new keys), e (95 % lists of up to 100 keys of one
/// partition, 5 % new keys), f (half gets, half gets followed by a put with the context of the
/// get). In the other phases a put has the context of this client's last write of the key.
///
/// Two phases write a single key, and need no load: assign (reads a map, and assigns one of its 20
/// fields) and count (adds 1 to a counter).
#[derive(Debug, Args)]
pub(crate) struct Bench {
    /// Start a temporary cluster on this machine and measure it
    #[arg(long)]
    dev: bool,
    /// With --dev: how many nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    nodes: u8,
    /// With --dev: the folder for the data, on the disk to measure [default: the folder for
    /// temporary files]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// Draw the latencies by percentile into this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// How many replicas must answer a get [default: the bucket's]
    #[arg(short, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    r: Option<u8>,
    /// How many of the answering replicas must be home replicas [default: the bucket's]
    #[arg(long, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    pr: Option<u8>,
    #[command(flatten)]
    quorum: WriteQuorum,
    #[command(flatten)]
    connection: DataConnection,
}

impl Bench {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        check_bucket_name(&self.settings.bucket)?;
        let mut stop = Stop::listen()?;
        // Dropping the future removes the temporary cluster.
        tokio::select! {
            ended = self.measure() => ended,
            signal = stop.recv() => {
                output::note(format_args!("dyn: stopped on {signal}, without a result"));
                Ok(Exit::Interrupted)
            }
        }
    }

    async fn measure(&self) -> Result<Exit, CliError> {
        let (temporary, file) = if self.dev {
            let mut cluster = TemporaryCluster::start(self.nodes, self.dir.as_deref()).await?;
            let file = cluster.file().clone();
            cluster.create_cluster(self.connection.plain.client_of(&file).await?).await?;
            (Some(cluster), file)
        } else {
            (None, self.connection.plain.file()?)
        };
        let clients = self.connect(&file).await?;
        self.print(&measure(self.settings(), clients, temporary, output::progress).await?)
    }

    async fn connect(&self, file: &ClusterFile) -> Result<Vec<Client>, CliError> {
        let mut clients = Vec::with_capacity(self.settings.connections.into());
        for _ in 0..self.settings.connections {
            clients.push(self.connection.client_of(file.clone()).await?);
        }
        Ok(clients)
    }

    fn settings(&self) -> Settings {
        Settings {
            r: self.r,
            pr: self.pr,
            w: self.quorum.w,
            dw: self.quorum.dw,
            pw: self.quorum.pw,
            quorum: self.connection.quorum,
            ..self.settings.clone()
        }
    }

    fn print(&self, report: &Report) -> Result<Exit, CliError> {
        if let Some(path) = &self.svg {
            let svg = report.svg().map_err(|error| {
                CliError::Refused(format!("cannot draw the chart ({error}): leave out --svg"))
            })?;
            files::output(path, svg.as_bytes(), Access::Public)?;
        }
        if self.json {
            output::json(&report.json())?;
        } else {
            let header = ["phase", "operation", "count", "p50", "p99", "p99.9", "max"];
            let times = output::table(header, &[2, 3, 4, 5, 6], report.latencies());
            let header = [
                "phase",
                "ops/s",
                "client cpu/op",
                "nodes cpu/op",
                "nodes memory",
                "disk/user byte",
                "errors",
                "siblings",
            ];
            let costs = output::table(header, &[1, 2, 3, 4, 5, 6, 7], report.costs());
            output::line(format_args!("{times}\n\n{costs}"))?;
        }
        report.remarks().into_iter().for_each(output::note);
        Ok(Exit::Ok)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::{Parser, error::ErrorKind};
    use dynkv_bench::{Phase, ValueBytes};

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn parse(line: &str) -> Result<Bench, clap::Error> {
        Line::try_parse_from(std::iter::once("bench").chain(line.split_whitespace()))
            .map(|line| line.bench)
    }

    #[test]
    fn defaults_are_those_of_the_help() {
        let settings = parse("--dev").unwrap().settings();
        assert_eq!((settings.keys, settings.value_bytes), (100_000, ValueBytes::Fixed(1024)));
        assert_eq!((settings.connections, settings.in_flight, settings.rate), (1, 64, None));
        assert_eq!(settings.time, Duration::from_secs(15));
        assert_eq!(settings.warm_up(), Duration::from_millis(1500));
        assert_eq!(parse("").unwrap().settings.phases, [Phase::Load, Phase::A, Phase::C]);
    }

    #[test]
    fn all_options_are_used() {
        let bench = parse(
            "--phases load,f --keys 2M --value-bytes uniform:1-9 --popularity uniform --connections 2 --in-flight 8 \
             --seconds 0.5 --warm-up 0 --rate 2500.5 -r 1 --pr 1 -w 3 --dw 2 --pw 1 --bucket b --seed 7 --pids 4,5",
        )
        .unwrap();
        assert_eq!(
            (&bench.settings.phases[..], &bench.settings.pids[..]),
            (&[Phase::Load, Phase::F][..], &[4, 5][..])
        );
        let settings = bench.settings();
        assert_eq!((settings.keys, settings.rate, settings.seed), (2_000_000, Some(2500.5), 7));
        assert_eq!(
            (settings.time, settings.warm_up()),
            (Duration::from_millis(500), Duration::ZERO)
        );
        assert_eq!((settings.r, settings.dw), (Some(1), Some(2)));
    }

    #[test]
    fn invalid_options_are_refused() {
        for line in [
            "--phases load,g",
            "--keys 0",
            "--keys 1000000001",
            "--keys 99999999999999999999k",
            "--keys k",
            "--value-bytes many",
            "--seconds 0",
            "--seconds NaN",
            "--seconds -1",
            "--rate 0",
            "--rate inf",
            "--in-flight 0",
            "--connections 0",
            "--popularity fair",
        ] {
            let kind = parse(line).unwrap_err().kind();
            assert!(
                matches!(
                    kind,
                    ErrorKind::ValueValidation
                        | ErrorKind::InvalidValue
                        | ErrorKind::UnknownArgument
                ),
                "{line}: {kind:?}"
            );
        }
        assert_eq!(parse("--dev --pids 1").unwrap_err().kind(), ErrorKind::ArgumentConflict);
    }
}
