//! The contents of a cluster other than plain services: jobs, an artifact, a secret, tokens, sessions, and the state of
//! running, stopped and deleted services. The released version stores them, and this version uses them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use quorate_rig::wait::{SOON, await_some};
use quorate_sdk::{Client, Membership, Session};
use serde_json::{Value, json};

use crate::cluster::rig::{Cluster, quorate};
use crate::compat::state_folders::StateFolder;

/// Each start of `shop` records the artifact, configuration and secret that it received. A run of `import` lasts until
/// the file `FOLDER/imported` exists.
const SERVICES: &str = r#"
name: shop
artifact: shop
configs: [colour, {name: passwords, as: env}]
state: {dir: data}
spec: {command: [sh, -c, 'echo $(cat page colour) $PASSWORD >> data/starts; exec sleep 1000']}
---
name: ledger
replicas: 2
exclusive: true
state: {dir: data}
spec: {command: [sleep, "1000"]}
---
name: archive
state: {dir: data}
spec: {command: [sleep, "1000"]}
---
job: dump
schedule: "@at 2099-01-01 00:00"
placement: {constraints: [node == n2]}
state: {dir: data}
spec: {command: [sh, -c, 'echo dumped $QUORATE_RUN | tee -a data/runs']}
---
job: import
spec: {command: [sh, -c, 'until [ -e FOLDER/imported ]; do sleep 0.2; done']}
"#;
const DELETED_SERVICE: &str = "name: retired\nstate: {dir: data}\nspec: {command: [sleep, '1000']}\n";
const SHOP_START: &str = "welcome red hush\n";

pub struct Tenants {
    /// The state folders of `shop`, `ledger`, the stopped service `archive` and the job `dump`.
    pub folders: Vec<StateFolder>,
    /// The state folder of the deleted service.
    deleted: StateFolder,
    /// Two candidates in one election. The first leads, with the fencing token below.
    sessions: [Session; 2],
    fencing_token: String,
}

impl Tenants {
    /// Stores everything with the released command line.
    pub fn move_in(cluster: &Cluster, released: &Path) -> Self {
        let folder = cluster.dir.path().to_str().unwrap();
        let ask = |line: &str| {
            let line = line.replace("FOLDER", folder);
            await_some(&line, || cluster.json_by(released, 0, &Vec::from_iter(line.split(' '))))
        };
        let write = |name: &str, text: &str| {
            let path = cluster.dir.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
        };
        write("page", "welcome\n");
        write("colour", "red");
        write("passwords", "PASSWORD=hush");
        write("tenants.yaml", &format!("{}---\n{DELETED_SERVICE}", SERVICES.replace("FOLDER", folder)));
        ask("publish FOLDER/page --name shop --version 1.0");
        ask("config put colour -f FOLDER/colour");
        ask("config put passwords -f FOLDER/passwords --secret");
        ask("deploy -f FOLDER/tenants.yaml");
        ask("job run dump --wait");
        ask("job run import");
        cluster.running(0, "import", 1);

        let services = [("shop", 1), ("ledger", 2), ("archive", 1)];
        let mut folders: Vec<_> = services
            .into_iter()
            .flat_map(|(name, count)| StateFolder::fill_all(cluster, name, count))
            .collect();
        folders.push(StateFolder::fill(cluster, "dump/0", &json!("n2")));
        let deleted = StateFolder::fill_all(cluster, "retired", 1).remove(0);
        ask("stop archive --wait");
        ask("delete retired");
        await_some("the deleted service's data are listed", || {
            let kept = ask("deleted");
            kept["items"].get(0).map(drop).ok_or_else(|| kept.to_string())
        });

        write("viewer", ask("token create ann --role viewer --for 1d")["token"].as_str().unwrap());
        write("revoked", ask("token create bob --role admin")["token"].as_str().unwrap());
        ask("token revoke bob");
        let sessions = open_sessions(cluster, &ask("token create billing --role program")["token"]);
        let fencing_token =
            await_some("the first candidate leads", || sessions[0].fencing_token().ok_or_else(String::new));
        let tenants = Self { folders, deleted, sessions, fencing_token };
        tenants.await_file(cluster, "shop/0", "starts", SHOP_START);
        tenants
    }

    /// Uses everything with this version. This restarts some instances.
    pub fn use_everything(&self, cluster: &Cluster) {
        use_tokens(cluster);
        let [first, second] = &self.sessions;
        assert_eq!(first.fencing_token().as_ref(), Some(&self.fencing_token), "{:?}", first.last_error());
        assert!(!second.is_leader());
        first.close();
        assert!(second.wait_until_leader(SOON), "{:?}", second.last_error());

        // A restart unpacks the artifact and decrypts the secret again.
        self.await_file(cluster, "shop/0", "starts", SHOP_START);
        cluster.done(0, &["restart", "shop", "--wait"]);
        self.await_file(cluster, "shop/0", "starts", &SHOP_START.repeat(2));
        assert!(cluster.json(0, &["config", "get", "passwords"]).unwrap_err().contains("is a secret"));

        assert_eq!(cluster.json(0, &["job", "logs", "dump", "1"]).unwrap()["text"], "dumped 1");
        cluster.done(0, &["job", "run", "dump", "--wait"]);
        self.await_file(cluster, "dump/0", "runs", "dumped 1\ndumped 2\n");
        fs::write(cluster.dir.path().join("imported"), "").unwrap();
        let run = await_some("the run that began before the upgrade ends", || {
            let run = cluster.json(0, &["runs", "import"])?["items"][0].take();
            if run["outcome"].is_null() { Err(run.to_string()) } else { Ok(run) }
        });
        // The guard was replaced, and only a process's parent learns its exit code, so the job's `on_lost` applies.
        let outcomes = Vec::from_iter(run["attempts"].as_array().unwrap().iter().map(|it| &it["outcome"]));
        assert!(run["outcome"] == "succeeded" && outcomes == ["lost", "succeeded"], "{run}");

        cluster.done(0, &["start", "archive"]);
        assert_eq!(cluster.running(0, "archive", 1)[0]["node"], self.folder_of("archive/0").node);
        cluster.deploy(0, DELETED_SERVICE);
        assert_eq!(cluster.running(0, "retired", 1)[0]["node"], self.deleted.node);
        self.deleted.assert_intact(cluster);
    }

    fn folder_of(&self, slot: &str) -> &StateFolder {
        self.folders.iter().find(|folder| folder.slot == slot).unwrap()
    }

    /// Waits until an instance has written exactly this into a file of its state folder.
    #[track_caller]
    fn await_file(&self, cluster: &Cluster, slot: &str, name: &str, text: &str) {
        let path = self.folder_of(slot).path(cluster).join(name);
        await_some(&format!("{slot} has written {text:?}"), || {
            let found = fs::read_to_string(&path).map_err(|error| error.to_string())?;
            if found == text { Ok(()) } else { Err(found) }
        });
    }
}

fn open_sessions(cluster: &Cluster, token: &Value) -> [Session; 2] {
    let nodes = Vec::from_iter(cluster.members.iter().map(|member| format!("127.0.0.1:{}", member.http)));
    let ca = fs::read(cluster.data(0).join("ca.pem")).unwrap();
    let client = Client::new(&nodes.join(","), token.as_str().unwrap(), Some(&ca)).unwrap();
    ["first", "second"].map(|name| {
        // The session has to survive the elections during an upgrade on a busy machine.
        let membership =
            Membership { ttl: Duration::from_secs(40), ..Membership::candidate("billing", name) };
        await_some("a session is opened", || {
            client.join_group(membership.clone()).map_err(|why| why.to_string())
        })
    })
}

/// Checks that every node gives the viewer's token read access only, and rejects the revoked token.
fn use_tokens(cluster: &Cluster) {
    for member in &cluster.members {
        let ask = |token: &str, arguments: &[&str]| {
            let mut command = quorate();
            command.args(["--endpoint", &format!("127.0.0.1:{}", member.grpc), "--secret-file"]);
            let output = command.arg(cluster.dir.path().join(token)).args(arguments).output().unwrap();
            if output.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).into_owned())
            }
        };
        await_some("the viewer looks", || ask("viewer", &["services"]));
        let refusal = ask("viewer", &["stop", "shop"]).unwrap_err();
        assert!(refusal.contains("viewer"), "{refusal}");
        let refusal = ask("revoked", &["services"]).unwrap_err();
        assert!(refusal.contains("revoked"), "{refusal}");
    }
}
