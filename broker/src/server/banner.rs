//! The banner: where the broker listens, where the data is, and what to type next.

use std::{
    env, fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// The address that the command line uses by default.
const CLIENT_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9092);

/// The content of the banner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Banner {
    pub version: &'static str,
    pub data_address: Option<SocketAddr>,
    pub http_address: Option<SocketAddr>,
    /// Absolute, so that it can be copied into another terminal.
    pub data_dir: PathBuf,
    /// Whether this start has created the directory.
    pub is_new: bool,
    pub pid: u32,
    /// The command that runs the CLI in this installation.
    pub client: String,
    /// The options that the CLI needs to reach this broker. They are empty for the default address.
    pub client_options: String,
}

impl fmt::Display for Banner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(out, "http")
    }
}

impl Banner {
    /// The banner with `scheme` in the console's URL.
    pub(crate) fn with_console_scheme(&self, scheme: &str) -> impl fmt::Display {
        fmt::from_fn(move |out| self.write(out, scheme))
    }

    fn write(&self, out: &mut fmt::Formatter<'_>, scheme: &str) -> fmt::Result {
        let Self { version, client, client_options, .. } = self;
        writeln!(out, "tidemarkd {version} is ready")?;
        writeln!(out)?;
        if let Some(address) = self.data_address {
            writeln!(out, "  data and administration   {address}")?;
        }
        if let Some(address) = self.http_address {
            writeln!(out, "  metrics and health        http://{address}/")?;
            writeln!(out, "  in a browser              {scheme}://{address}/")?;
        }
        let new = if self.is_new { " (new, and empty)" } else { "" };
        writeln!(out, "  stored in                 {}{new}", self.data_dir.display())?;
        writeln!(out, "  process id                {}", self.pid)?;
        writeln!(out)?;
        writeln!(out, "Try, in another terminal:")?;
        writeln!(out)?;
        writeln!(out, "  {client}{client_options} topic create hello")?;
        writeln!(out, "  echo 'hello, world' | {client}{client_options} produce hello")?;
        writeln!(out, "  {client}{client_options} consume hello --exit-at-end")?;
        writeln!(out)?;
        writeln!(out, "Ctrl-C stops it.")
    }
}

/// The command that runs the CLI: the program beside this one, else cargo's alias if cargo started
/// the broker, else `tidemark` on the path.
pub fn client_command() -> String {
    let sibling = env::current_exe().ok().map(|own| own.with_file_name("tidemark"));
    let started_by_cargo = env::var_os("CARGO_MANIFEST_DIR").is_some();
    match sibling {
        Some(sibling) if sibling.is_file() => {
            short_path(&sibling, env::current_dir().ok().as_deref())
        }
        _ if started_by_cargo => "cargo tidemark".to_owned(),
        _ => "tidemark".to_owned(),
    }
}

/// The command that runs the CLI, as the administrator if the broker has a `security_dir`.
pub fn client_command_for(security_dir: Option<&Path>) -> String {
    let command = client_command();
    match security_dir {
        Some(dir) => format!("TIDEMARK_SECURITY_DIR='{}' {command}", dir.display()),
        None => command,
    }
}

/// Options with which the command line finds a broker that listens on `address`, with a leading
/// space.
pub fn client_options(address: SocketAddr) -> String {
    let reached = tidemark_http::console::local(address);
    if reached == CLIENT_DEFAULT { String::new() } else { format!(" --brokers {reached}") }
}

/// The path relative to `dir`, if it is below it. From the root the path stays absolute: without
/// its slash it is no shorter, and wrong everywhere else.
fn short_path(path: &Path, dir: Option<&Path>) -> String {
    let dir = dir.filter(|dir| dir.parent().is_some());
    match dir.and_then(|dir| path.strip_prefix(dir).ok()) {
        Some(relative) if relative.components().count() == 1 => format!("./{}", relative.display()),
        Some(relative) => relative.display().to_string(),
        None => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_banner_shows_addresses_and_runnable_commands() {
        let banner = Banner {
            version: "0.1.0",
            data_address: Some("127.0.0.1:9092".parse().unwrap()),
            http_address: Some("127.0.0.1:9644".parse().unwrap()),
            data_dir: PathBuf::from("/srv/tidemark-data"),
            is_new: true,
            pid: 4711,
            client: short_path(Path::new("/srv/target/release/tidemark"), Some(Path::new("/srv"))),
            client_options: String::new(),
        };
        let text = banner.to_string();
        for line in [
            "  data and administration   127.0.0.1:9092",
            "  metrics and health        http://127.0.0.1:9644/",
            "  in a browser              http://127.0.0.1:9644/",
            "  stored in                 /srv/tidemark-data (new, and empty)",
            "  process id                4711",
            "  target/release/tidemark topic create hello",
        ] {
            assert!(text.lines().any(|known| known == line), "no `{line}` in:\n{text}");
        }
    }

    #[test]
    fn the_brokers_option_is_omitted_for_the_default_address() {
        for (address, options) in [
            ("127.0.0.1:9092", ""),
            ("0.0.0.0:9092", ""),
            ("0.0.0.0:7000", " --brokers 127.0.0.1:7000"),
            ("[::]:9092", " --brokers [::1]:9092"),
            ("10.0.0.7:9092", " --brokers 10.0.0.7:9092"),
        ] {
            assert_eq!(client_options(address.parse().unwrap()), options);
        }
    }

    #[test]
    fn a_binary_in_the_working_directory_gets_a_dot_prefix() {
        assert_eq!(short_path(Path::new("/bin/tidemark"), Some(Path::new("/bin"))), "./tidemark");
        assert_eq!(
            short_path(Path::new("/bin/tidemark"), Some(Path::new("/srv"))),
            "/bin/tidemark"
        );
    }

    #[test]
    fn a_path_stays_absolute_in_the_root_directory() {
        let installed = Path::new("/usr/local/bin/tidemark");
        assert_eq!(short_path(installed, Some(Path::new("/"))), "/usr/local/bin/tidemark");
    }
}
