use std::collections::BTreeMap;

use super::*;

const USER: &str = "S-1-5-21-1-2-3-1001";
const ADMINISTRATOR: &str = "S-1-5-21-1-2-3-1000";

/// The descriptors of `C:\`, `C:\ProgramData` and the root of a second drive, as Windows makes them.
const ROOT: &str =
    "O:SYD:PAI(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;0x1200a9;;;BU)(A;;LC;;;AU)(A;OICIIO;SDGXGWGR;;;AU)";
const DATA: &str =
    "O:SYD:PAI(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICIIO;GA;;;CO)(A;OICI;0x1200a9;;;BU)(A;CI;DCLCRPCR;;;BU)";
const DRIVE: &str = "O:SYD:(A;;FA;;;BA)(A;;FA;;;SY)(A;;0x1301bf;;;AU)(A;OICIIO;SDGXGWGR;;;AU)(A;;0x1200a9;;;BU)";
/// The descriptor of a directory that the node has made.
const PUBLIC: &str = "O:BAD:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;OW)(A;OICI;0x1200a9;;;BU)";

/// The entries of a machine's disks.
struct Disks(BTreeMap<PathBuf, PathEntry>);

impl Disks {
    fn new() -> Self {
        Self(BTreeMap::new())
            .with(r"C:\", ROOT)
            .with(r"C:\ProgramData", DATA)
            .with(r"D:\", DRIVE)
            .with(r"C:\Safe", PUBLIC)
    }

    fn with(mut self, path: &str, sddl: &str) -> Self {
        self.0.insert(path.into(), PathEntry { sddl: sddl.to_owned(), link: None });
        self
    }

    fn with_link(mut self, path: &str, sddl: &str, target: &str) -> Self {
        self.0.insert(path.into(), PathEntry { sddl: sddl.to_owned(), link: Some(target.into()) });
        self
    }

    fn try_check(&self, path: &str) -> io::Result<PathTrust> {
        self.check_origin(path, &|_| true)
    }

    fn check_origin(&self, path: &str, is_known: &dyn Fn(&Path) -> bool) -> io::Result<PathTrust> {
        let users = TrustedUsers(vec![ADMINISTRATOR.to_owned()]);
        walk(Path::new(path), &users, &|path| Ok(self.0.get(path).cloned()), is_known, MAX_LINKS)
    }

    fn check(&self, path: &str) -> PathTrust {
        self.try_check(path).expect("no loop")
    }
}

/// The descriptor of an entry that `owner` has made, and has given the ACL that the node would give it.
fn made_by(owner: &str) -> String {
    PUBLIC.replacen("BA", owner, 1)
}

fn foreign(path: &str) -> PathTrust {
    PathTrust::ForeignOwner { path: path.into(), who: USER.to_owned() }
}

fn writable(path: &str, who: &str) -> PathTrust {
    PathTrust::Writable { path: path.into(), who: who.to_owned() }
}

#[test]
fn directories_that_the_node_makes_below_those_of_windows_are_trusted() {
    for path in [r"C:\Apps", r"C:\ProgramData\Updraft", r"D:\Apps"] {
        assert_eq!(Disks::new().with(path, PUBLIC).check(path), PathTrust::Trusted, "{path}");
    }
}

#[test]
fn a_directory_that_a_user_may_have_moved_to_its_place_needs_a_record() {
    for moved in [r"C:\Apps", r"C:\ProgramData\Apps", r"D:\Program Files"] {
        let install = format!(r"{moved}\Editor");
        let disks = Disks::new().with(moved, &made_by("SY")).with(&install, PUBLIC);
        let check = |known: &str| disks.check_origin(&install, &|path| path == Path::new(known)).expect("no loop");
        assert_eq!(check(&install), PathTrust::UnknownOrigin { path: moved.into() });
        assert_eq!(check(moved), PathTrust::Trusted, "{moved}");
    }
}

#[test]
fn a_link_does_not_hide_the_origin_of_its_target() {
    let disks = Disks::new().with(r"C:\Program Files", PUBLIC).with_link(r"C:\Program Files\App", PUBLIC, r"C:\Safe");
    let check = |path| disks.check_origin(path, &|_| false).expect("no loop");
    assert_eq!(check(r"C:\Program Files"), PathTrust::Trusted);
    assert_eq!(check(r"C:\Program Files\App"), PathTrust::UnknownOrigin { path: r"C:\Safe".into() });
}

#[test]
fn a_users_junction_is_refused_though_its_target_is_trusted() {
    let disks = Disks::new().with_link(r"C:\Apps", &made_by(USER), r"C:\Safe").with(r"C:\Safe\Editor", PUBLIC);
    assert_eq!(disks.check(r"C:\Safe\Editor"), PathTrust::Trusted);
    assert_eq!(disks.check(r"C:\Apps\Editor"), foreign(r"C:\Apps"));
}

#[test]
fn an_administrators_directory_that_a_user_has_turned_into_a_junction_is_refused() {
    let disks = Disks::new().with_link(r"C:\ProgramData\Vendor", DATA, r"C:\Safe");
    assert_eq!(disks.check(r"C:\ProgramData\Vendor\Editor"), writable(r"C:\ProgramData\Vendor", "BU"));
}

#[test]
fn a_trusted_link_is_as_safe_as_its_target() {
    let disks = Disks::new().with(r"D:\Apps", PUBLIC).with(r"D:\Apps\Editor", PUBLIC).with(r"D:\His", &made_by(USER));
    let disks = disks.with_link(r"C:\Apps", PUBLIC, r"D:\Apps").with_link(r"D:\Apps\Other", PUBLIC, r"..\His");
    assert_eq!(disks.check(r"C:\Apps\Editor"), PathTrust::Trusted);
    assert_eq!(disks.check(r"C:\Apps"), PathTrust::Trusted);
    assert_eq!(disks.check(r"C:\Apps\Other"), foreign(r"D:\His"));
}

#[test]
fn a_loop_of_links_is_an_error() {
    assert!(Disks::new().with_link(r"C:\Apps", PUBLIC, r"C:\Apps").try_check(r"C:\Apps\Editor").is_err());
}

#[test]
fn a_planted_file_or_link_is_refused_in_a_trusted_directory() {
    let disks = Disks::new().with(r"C:\Safe\updraft.toml", &made_by(USER));
    assert_eq!(disks.check(r"C:\Safe\updraft.toml"), foreign(r"C:\Safe\updraft.toml"));
    let disks = Disks::new().with_link(r"C:\Safe\current", &made_by(USER), r"C:\Safe");
    assert_eq!(disks.check(r"C:\Safe\current"), foreign(r"C:\Safe\current"));
}

#[test]
fn a_directory_to_which_users_may_add_can_only_be_an_ancestor() {
    let disks = Disks::new().with(r"C:\ProgramData\Editor", DATA).with(r"C:\ProgramData\Editor\own", PUBLIC);
    assert_eq!(disks.check(r"C:\ProgramData\Editor"), writable(r"C:\ProgramData\Editor", "BU"));
    assert_eq!(disks.check(r"C:\ProgramData\Editor\own"), PathTrust::Trusted);
}

#[test]
fn an_ancestor_that_users_may_rename_is_refused() {
    let disks = Disks::new().with(r"D:\Apps", DRIVE).with(r"D:\Apps\Editor", PUBLIC);
    assert_eq!(disks.check(r"D:\Apps\Editor"), writable(r"D:\Apps", "AU"));
}

#[test]
fn a_missing_directory_is_contested_where_users_may_create_it() {
    let missing = |path: &str, is_contested| PathTrust::Missing { path: path.into(), is_contested };
    assert_eq!(Disks::new().check(r"C:\Apps\Editor"), missing(r"C:\Apps", true));
    assert_eq!(Disks::new().check(r"C:\Safe\Editor"), missing(r"C:\Safe\Editor", false));
}

#[test]
fn an_administrator_may_open_the_directory_in_explorer_and_save_a_file() {
    let opened = format!("O:SY{PRIVATE_SDDL}(A;OICI;FA;;;{ADMINISTRATOR})");
    let disks = Disks::new().with(r"C:\Safe", &opened).with(r"C:\Safe\updraft.toml", &made_by(ADMINISTRATOR));
    assert_eq!(disks.check(r"C:\Safe"), PathTrust::Trusted);
    assert_eq!(disks.check(r"C:\Safe\updraft.toml"), PathTrust::Trusted);
}

#[test]
fn a_directory_that_was_opened_to_everyone_is_made_private_with_its_files() {
    let scratch = tempfile::tempdir().expect("a directory");
    let directory = scratch.path().join("data");
    let key = scratch.path().join(r"data\keys\key");
    fs::create_dir_all(directory.join("keys")).expect("writable");
    fs::write(&key, "secret").expect("writable");
    for path in [&directory, &key] {
        let to_everyone = format!("{PRIVATE_SDDL}(A;;FA;;;WD)");
        set_dacl(&open(path, WRITE_DAC).expect("ours"), &to_everyone).expect("ours");
        assert!(is_exposed(path).expect("there"));
    }
    assert!(matches!(check_path(&key).expect("there"), PathTrust::Writable { path, .. } if path == directory));
    assert_eq!(make_private(&directory).expect("ours"), PathTrust::Trusted);
    assert_eq!(check_path(&key).expect("there"), PathTrust::Trusted);
    assert_eq!(fs::read_to_string(&key).expect("still ours"), "secret");
}
