//! Network namespaces. Each ends when its value is dropped, and nothing in it touches the network of this machine.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::{self, CommandRun, NodeProcess, TestProgram, run_to_end, script};

/// A network namespace, held by a process that does nothing else.
#[derive(Debug)]
pub(crate) struct NetworkNamespace(Child);

impl NetworkNamespace {
    pub(crate) fn new() -> Result<Self, String> {
        // Whatever becomes of this process, the holder is killed with it.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "--net", "sh", "-ec"]);
        command.arg("ip link set lo up; echo; exec sleep infinity");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut holder = Self(process::start(&mut command).map_err(|error| format!("setpriv cannot be run: {error}"))?);
        let said = holder.0.stdout.as_mut().map(|pipe| pipe.read_exact(&mut [0]));
        match said {
            Some(Ok(())) => Ok(holder),
            _ => Err("no network namespace can be made".to_owned()),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.0.id())
    }

    /// A program that is to run there. It ends with the thread that starts it.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path())).args(["setpriv", "--pdeathsig", "KILL", program]);
        command
    }

    pub(crate) fn run(&self, script: &str) -> CommandRun {
        run_to_end(self.command("sh").args(["-ec", script]), script)
    }

    /// Calls a function there, in a thread of its own. Sockets that it opens stay there.
    pub(crate) fn call<T: Send + 'static>(&self, function: impl FnOnce() -> T + Send + 'static) -> T {
        let namespace = File::open(self.path()).expect("its holder runs");
        let thread = thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("root may enter");
            function()
        });
        thread.join().expect("it does not panic")
    }

    /// Starts a node there, as [`NodeProcess::start_at`] does in the network of this process.
    pub(crate) fn start<'a>(
        &self,
        program: TestProgram,
        data_dir: &Path,
        listen: &str,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> NodeProcess {
        let path = data_dir.with_extension("program");
        script(&path, &format!("exec nsenter --net={} -- {} \"$@\"", self.path(), program.0));
        // Leaked for the life of the process: a test starts few.
        NodeProcess::start_at(TestProgram(path.display().to_string().leak()), data_dir, listen, arguments)
    }
}

impl Drop for NetworkNamespace {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
