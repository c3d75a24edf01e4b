// The cases for run.ts. Each names an action, the objects that it applies to, and what the user enters.

import * as a from "../../../webui/app/actions";

/** Options describes the surroundings of a command. See the type action in actions_test.go. */
interface Options {
  replies?: Record<string, unknown>;
  typed?: string;
  files?: Record<string, string>;
  adminOnly?: boolean;
}

type Make = (...args: never[]) => a.Action;

function of(make: Make, args: unknown[], values: a.Values = {}, options: Options = {}) {
  return { make, args: args as never[], values, ...options };
}

/** notCommands lists the exports that are not actions, and the actions that only the console has. */
export const notCommands = [
  ...["initialValues", "visibleFields", "validate", "quote", "commandLine", "perform", "diskVolume", "methodText"],
  ...["integrityField", "createVolumeStep", "createTargetStep", "createLUNStep", "allowStep", "missingEntries"],
  ...["changePassword", "enableSecondFactor", "disableSecondFactor"],
];

// These texts have a special meaning to a shell, to a flag parser or in a URL.
const text = `it's "$HOME" \`echo x\` $(echo y); a\\b * ~ <b>#ü & !`;
const name = "-a b/c?d#e%20'$f";

const spare = "0b5e3c1a-7d42-4f08-9a6b-5e2f8c9d1a30";
const volume = { name, uuid: "0b5e", size: 2 ** 30, epoch: 7, labels: { app: "db", old: "x" }, members: [{ node: "n1" }] };
const db = { ...volume, name: "db", limits: { iops: 100, bytes: 1536, burst_ns: 90e9 } };
const node = { name: "n2", labels: { rack: "r1" } };
const iqn = "iqn.2026-11.example:disks";
const service = { name: "web", node: "n1", nodes: ["n1", "n2"] };
const fs = { name: "shared", volume_size: 2 ** 30 };
const credential = { id: "3f9a61c20b7d48e5", kind: "host", name: "web1" };
const problem = { code: "volume.single-replica", name };
const disks = (hosts: unknown[] = []) => ({ hosts, replicas: 2 });
const host = (state: string, restricted: boolean) => disks([{ name: "web1", restricted, credential: { state } }]);
const twice = (secret: string) => `${secret}\n${secret}\n`;
const snapshot = { volume: "db", name: "good", id: "1798527600000000001" };
const getSnapshot = { replies: { "GET /v1/snapshots/db/good": snapshot, "GET /v1/snapshots/db/good/rollback": { snapshot } } };
const older = { ...snapshot, name: "older", id: "1798527500000000001" };
const s3 = { name: "s3", location: "https://s3.example/b", region: "r", proxy: "http://proxy.example", virtual_hosted: true, nodes: ["n1"] };
const webhook = { name: "chat", type: "webhook", min_severity: "faulted", delay_ns: 30e9 };
const email = { ...webhook, type: "email", mail: { address: "smtp.example:587", from: "a@example.com", to: ["b@example.com"], user: "san", tls: "starttls" } };
const schedule = (job: string, params: object) => ({ name: "s", when: "daily", time_zone: "UTC", job, [job]: params });
const backup = { repository: "nas", id: "20260131-020000-9f0e1a2b3c4d" };
const webStatus = { replies: { "GET /v1/web/status": {} } };
const getService = { replies: { "GET /v1/services/web": service } };

/** cases has at least one case for each action, and one for each branch of its command. */
export const cases = [
  of(a.createVolume, [], { name: "db", size: "100G" }),
  of(a.createVolume, [3], { name, size: "1.5 tib", integrity: "on", encrypt: "on", reserve: "on", block_size: "4096", nodes: "n1,n2,n3" }),
  of(a.resizeVolume, [volume], { size: "2G" }),
  of(a.renameVolume, [db], { name }),
  of(a.labelVolume, [volume], { labels: `app=${text}\n\n tier=a=b,c ` }),
  of(a.labelVolume, [db], { labels: "" }),
  of(a.limitVolume, [db]),
  of(a.limitVolume, [db], { iops: "", rate: "" }),
  of(a.setVolumeCache, [volume], { mode: "write-through" }),
  of(a.scrubVolume, [volume], { rate: "50M" }),
  of(a.stopScrub, [volume]),
  of(a.verifyVolume, [volume]),
  of(a.stopVerify, [volume]),
  of(a.handoverVolume, [volume], { stay: "on" }),
  of(a.handoverVolume, [volume], { to: "n2", stay: "on" }),
  of(a.handoverVolume, [volume], { to: "n2", force: "on" }),
  of(a.forcePromote, [db], { node: "n1", reason: text, force: "on" }, { replies: { "GET /v1/volumes/db": db } }),
  of(a.forcePromote, [db], { node: "n1", reason: text, give_up: "n2,n3" }, { replies: { "GET /v1/volumes/db": db } }),
  of(a.deleteVolume, [volume]),
  of(a.deleteVolumes, [[volume, db]], {}, { typed: twice("y") }),
  of(a.reserveVolume, [volume]),
  of(a.reserveVolume, [{ ...volume, reserved: true }]),
  of(a.setMinInSync, [volume], { replicas: "2" }),
  of(a.setDefaults, [{ replicas: 0 }], { replicas: "3" }),
  of(a.setDefaults, [{ replicas: 3 }], { replicas: "" }),
  of(a.adoptVolume, [volume], { as: "db2" }),
  of(a.recoverFromSpareCopy, [{ volume: "db", from: spare }], { force: "on" }, { replies: { "GET /v1/recovery/db": { volume: "db" } } }),
  of(a.discardReplica, [volume]),
  of(a.acceptVolume, [volume]),
  of(a.chooseReplica, [volume], { from: "n2" }, { adminOnly: true }),
  of(a.acceptBlocks, [volume], { accept: "kept" }, { adminOnly: true }),
  of(a.resumeErasure, [{ plan: "p1" }], {}, { replies: { "GET /v1/erasures": { paused: true, plan: "p1" } } }),
  of(a.undeleteVolume, [volume], { as: "db2" }),
  of(a.eraseVolume, [volume], {}, { replies: { "DELETE /v1/volumes/0b5e": null } }),
  of(a.addReplica, [volume]),
  of(a.addReplica, [volume], { node: "n3" }),
  of(a.replaceReplica, [volume, "n1"], { node: "n3" }),
  of(a.removeReplica, [volume, "n1"]),

  of(a.createSnapshot, [db], { name, others: "logs,www" }),
  of(a.createSnapshot, [], { volume: "db", name: "good" }),
  of(a.snapshotService, [service]),
  of(a.snapshotService, [service], { name, freeze: "30s" }),
  of(a.removeSnapshot, [snapshot], {}, getSnapshot),
  of(a.removeSnapshots, [[snapshot, older]], {}, { typed: twice("y"), replies: { ...getSnapshot.replies, "GET /v1/snapshots/db/older": older } }),
  of(a.rollBack, [snapshot], {}, getSnapshot),
  of(a.rollBack, [{ ...snapshot, group: ["db", "logs"] }], { together: "on" }, getSnapshot),
  of(a.rollBack, [snapshot], { force: "on" }, getSnapshot),
  of(a.abortRollback, [db], {}, { replies: { "GET /v1/volumes/db": { ...db, rollback: {} } } }),
  of(a.holdSnapshot, [snapshot]),
  of(a.releaseSnapshot, [snapshot]),
  of(a.setSnapshotQuota, [volume, { quota: -1 }]),
  of(a.setSnapshotQuota, [volume, { quota: 2 ** 31 }]),
  of(a.cloneSnapshot, [snapshot], { name, size: "2G", replicas: "3", encrypt: "on" }),
  of(a.cloneSnapshot, [snapshot], { name: "view", read_only: "on", size: "2G" }),
  of(a.cloneVolume, [volume], { name: "test" }),

  of(a.addRepository, [], { name: "nas", location: "/mnt/my backups", nodes: "n1,n2" }),
  of(a.addRepository, [], { name: "s3", location: "https://s3.example/b", access_key: "id", secret_key: "s3cret", passphrase: text, again: text, region: "r", ca: "PEM" }, { files: { "secret-key.txt": "s3cret\n", "passphrase.txt": text, "ca.pem": "PEM" } }),
  of(a.addRepository, [], { name: "s3", location: "https://s3.example/b", access_key: "id", secret_key: "s3cret", session_token: "t0ken", proxy: "http://proxy.example:3128", virtual_hosted: "on" }, { files: { "secret-key.txt": "s3cret\n", "session-token.txt": "t0ken\n" } }),
  of(a.editRepository, [s3], { access_key: "id", secret_key: "s3cret", region: "", proxy: "", virtual_hosted: "", nodes: "" }, { files: { "secret-key.txt": "s3cret\n" } }),
  of(a.editRepository, [s3], { location: "/mnt/my backups", nodes: "n1,n2" }),
  of(a.removeRepository, [{ name }]),
  of(a.createBackup, [{ repository: "nas" }], { volume: "db" }),
  of(a.createBackup, [{ volume: "db", snapshot: "good" }], { repository: "nas", full: "on", verify: "on", rate: "50M" }),
  of(a.verifyBackup, [backup], { rate: "50M" }),
  of(a.restoreBackup, [backup], { name, replicas: "2", encrypt: "on" }),
  of(a.restoreBackup, [backup], { name: "k8s.db", tenant: "k8s" }),
  of(a.restoreBackupInPlace, [backup], { volume: "db", replicas: "2", force: "on" }),
  of(a.removeBackup, [backup], { dependents: "on", other: "on" }),
  of(a.removeBackups, [[backup, { ...backup, id: "20260201-020000-9f0e1a2b3c4d", parent: backup.id }]], {}, { typed: twice("y") }),
  of(a.stopBackupJob, [{ id: "1a2b" }]),

  of(a.addNode, []),
  of(a.addNode, [], { uses: "2", ttl: "1h30m", roles: "voter,witness" }),
  of(a.drainNode, [node]),
  of(a.undrainNode, [node]),
  of(a.evacuateNode, [node], {}, { replies: { "GET /v1/nodes/n2/evacuation": { state: "idle" } } }),
  of(a.standbyNode, [node]),
  of(a.standbyNode, [{ ...node, standby: true }]),
  of(a.labelNode, [node], { labels: "zone=a" }),
  of(a.removeNode, [node]),
  of(a.replaceNode, [node]),
  of(a.replaceNode, [node], { give_up: "scratch, db@monday" }),
  of(a.rebalance, [{ plan: "p1" }], {}, { replies: { "GET /v1/rebalance": {}, "GET /v1/rebalance/plan": { plan: "p1", moves: [{}] } } }),
  of(a.stopRebalance, []),
  of(a.configureSelfHealing, [{ enabled: true, delay_ns: 900e9, parallel: 2 }]),
  of(a.configureSelfHealing, [{ delay_ns: 3601e9, parallel: 4 }]),
  of(a.addPortal, [node], { address: "[2001:db8::11]:3261" }),
  of(a.removePortal, [{ node: "n2", address: "[2001:db8::11]:3261" }]),
  of(a.activateFormat, [{ possible: 3 }, "demo"]),
  of(a.restartWorkers, [node], { pause: "on" }, { replies: { "GET /v1/upgrade/workers": { nodes: ["n2"] } } }),

  of(a.createTarget, [], { name: "disks", alias: text }),
  of(a.setTargetAddress, [{ iqn }], { address: "192.0.2.50/24, 192.0.2.51/24" }),
  of(a.setTargetAddress, [{ iqn, addresses: ["192.0.2.50/24"] }], { address: "" }),
  of(a.deleteTarget, [{ iqn }]),
  of(a.deleteTarget, [{ iqn, luns: [{}] }], { force: "on" }),
  of(a.createLUN, [{ target: iqn }], { volume: "db" }),
  of(a.createLUN, [{ target: iqn }], { volume: "db", share: "on" }),
  of(a.createLUN, [{ volume: name }], { target: iqn, lun: "0", read_only: "on" }),
  of(a.deleteLUN, [{ target: iqn, lun: 3, volume: "db" }]),
  of(a.allowInitiator, [{}], { initiator: "IQN.2026-01.x:<img/src='x'>", target: iqn, account: "ann", force: "on" }),
  of(a.admitRefused, [{ initiator: "iqn.2026-01.x:a", address: "192.0.2.7" }, [{ iqn, acl: { addresses: ["10.0.0.0/8"] } }]], { target: iqn }),
  of(a.allowInitiator, [{ target: iqn }], { initiator: "192.0.2.77/26, 192.0.2.1\n2001:DB8:0:0:1::f/68 ::1 0.0.0.0/0", account: "ann" }),
  of(a.disallowInitiator, [iqn, "192.0.2.0/24"], { widen: "on" }),
  of(a.disallowInitiator, [iqn, text]),
  of(a.openTarget, [iqn, true]),
  of(a.openTarget, [iqn, false]),
  of(a.createAccount, [], { name, secret: " twelve'chars " }, { typed: twice(" twelve'chars ") }),
  of(a.bindAccount, [{ target: iqn }], { account: name, outgoing: "on" }),
  of(a.bindAccount, [{ account: "ann" }], { target: "discovery", force: "on" }),
  of(a.unbindAccount, ["ann", iqn, true]),
  of(a.deleteAccount, [{ name }], { force: "on" }),
  of(a.closeSession, [{ node: "n1", tsih: 258 }]),

  of(a.giveDisk, ["token", disks()], { host: "web1", size: "100G" }),
  of(a.giveDisk, ["token", host("valid", true)], { host: "web1", size: "1G", name: "logs" }),
  of(a.giveDisk, ["token", host("revoked", true)], { host: "web1", existing: "on", volume: "db" }),
  of(a.giveDisk, ["script", disks()], { host: "web1", size: "1G", integrity: "on" }),
  of(a.giveDisk, ["target", disks()], { name: "ESX1-data", size: "1T", initiator: "iqn.1998-01.com.vmware:ESX1" }),
  of(a.giveDisk, ["target", disks()], {
    name: "vms",
    size: "1T",
    initiator: "iqn.1993-08.org.debian:01:pve1\niqn.1993-08.org.debian:01:pve2",
    shared: "on",
    address: "192.0.2.60/24",
  }),
  of(a.replaceHostToken, [{ name: "web1", restricted: true }]),
  of(a.replaceHostToken, [{ name: "web1" }], { volumes: "db,www" }),
  of(a.setHostVolumes, [{ name: "web1", restricted: true, volumes: ["db", "logs"] }]),
  of(a.setHostVolumes, [{ name: "web1", restricted: true, volumes: ["db"] }], { any: "on" }),
  of(a.removeHost, [{ name: "web1" }]),
  of(a.detachDisk, [{ volume: "db", host: "web1" }]),
  of(a.renewCredential, [credential], { valid: "5y" }),
  of(a.revokeCredential, [credential], {}, { replies: { "GET /v1/credentials": { items: [credential] } } }),

  of(a.createDatabase, [], { name: "db", size: "20G", ip: "192.0.2.50/24" }),
  of(a.createDatabase, [], { name: "db", server: "mysql", existing: "on", ip: "2001:db8::50/64", directory: "/my db/", mkfs: "xfs", only: "n1,n2" }),
  of(a.createService, [], { name: "web", unit: "nginx", ip: "192.0.2.51/24", volume: "www", directory: "/srv/www" }),
  of(a.createService, [], { name: "web", kind: "script", script: "/opt/my app/fs", volume: "www", directory: "/srv/www" }),
  of(a.createService, [], { name: "vip", kind: "none", ip: "192.0.2.51/24" }),
  of(a.editService, [service], { failback: "on", recovery: "relocate" }, getService),
  of(a.editService, [service], { only: "n2, n1" }, getService),
  of(a.editService, [service], { only: "" }, getService),
  of(a.startService, [service]),
  of(a.stopService, [service]),
  of(a.restartService, [service], {}, getService),
  of(a.freezeService, [service]),
  of(a.freezeService, [{ ...service, frozen: true }]),
  of(a.moveService, [service], { node: "n2" }),
  of(a.removeService, [service]),
  of(a.releaseService, [service], { reason: text }),
  of(a.lockServices, [true]),
  of(a.lockServices, [false]),

  of(a.createFilesystem, [], { name: "shared", size: "100G", mount: "/srv/shared" }),
  of(a.createFilesystem, [], { name: "shared", size: "1T", mount: "/a b", hosts: "n1,n2", replicas: "3", options: "" }),
  of(a.adoptFilesystem, [], { name: "copy", mount: "/srv/copy", hosts: "n1" }),
  of(a.resumeFilesystem, [fs]),
  of(a.growFilesystem, [fs], { size: "2G" }),
  of(a.mountFilesystem, [fs], { node: "n3" }),
  of(a.unmountFilesystem, [fs, "n3"]),
  of(a.removeFilesystem, [fs], { keep: "on" }, { replies: { "GET /v1/managed-filesystems/shared": fs } }),

  of(a.createShare, [], { name: "office", size: "1G", ip: "192.0.2.60/24", nodes: "n1,n2", nfs3: "on", nfs: "192.0.2.0/24:rw, 192.0.2.9:ro:no_root_squash" }),
  of(a.createShare, [], { name: "scans", service: "office", guest: "ro", allow: "@staff:rw,carol:ro", quota: "1G", comment: text }),
  of(a.editShare, [{ name: "scans", smb: true, guest: "ro", quota: 2 ** 30, comment: "x", allow: [{ name: "carol", access: "ro" }] }], { smb: "", quota: "", allow: "", comment: "", nfs: "192.0.2.9:ro" }),
  of(a.createShare, [], { name: "apps", size: "1G", ip: "192.0.2.60/24", client_groups: "on", nfs: "192.0.2.0/24:rw:insecure:all_squash, 192.0.2.9:ro:all_squash=www", reuse_files: "on" }),
  of(a.editShare, [{ name: "scans", smb: true, admins: ["ann"] }], { admins: "", smb_networks: "192.0.2.9, 10.0.0.0/8", smb_encrypt: "on", convert: "on" }),
  of(a.adoptShare, [{ name }]),
  of(a.removeShare, [{ name }]),
  of(a.createShareUser, [], { name, id: "1001", password: " pass'word ", groups: "a,b", quota: "1G" }, { typed: twice(" pass'word ") }),
  of(a.createShareUser, [], { name }),
  of(a.editShareUser, [{ name, groups: ["a"] }], { password: "s3cret-s3cret", groups: "" }, { typed: twice("s3cret-s3cret") }),
  of(a.removeShareUser, [{ name }]),
  of(a.createShareGroup, [], { name, id: "3000" }),
  of(a.removeShareGroup, [{ name }]),

  of(a.confirmFence, [{ node: "n3", epoch: 8 }], { reason: text }, { typed: "absolutely\n", replies: { "GET /v1/fence": { items: [{ node: "n3", epoch: 8 }] } } }),
  of(a.fenceNode, [node], { reason: "--hangs", keep_out: "on" }),
  of(a.testFence, [node]),
  of(a.unfenceNode, [node]),
  of(a.setFenceDevice, [], { name: "bmc2", agent: "fence_ipmilan", params: `ip=192.0.2.102\nusername=${text}`, password: "s3cret", from: "n1,n3", timeout: "90s" }, { files: { "password.txt": "s3cret\n" } }),
  of(a.setFenceDevice, [], { name: "pdu", agent: "fence_apc_snmp", params: "community=s3cret\npassword_script=/bin/x" }, { files: { "community.txt": "s3cret\n" } }),
  of(a.setFenceDevice, [{ name: "bmc2", agent: "fence_dummy", params: {} }]),
  of(a.removeFenceDevice, [{ name: "bmc2" }]),
  of(a.setFenceMethods, ["n2"], { methods: "ipmi=bmc2\npdu=pdu1:4,pdu2:a:b", off: "on" }),
  of(a.setFenceMethods, ["n2", { off: true, methods: [{ name: "ipmi", uses: [{ device: "bmc2" }] }] }], { methods: "" }),

  of(a.acknowledgeProblem, [problem], { comment: text, for: "7d" }),
  of(a.acknowledgeProblem, [{ code: "cluster.x" }]),
  of(a.unacknowledgeProblem, [problem]),

  of(a.addWebhook, [], { name: "chat", url: "https://chat.example/hook?a=b" }, { typed: "https://chat.example/hook?a=b\n" }),
  of(a.addWebhook, [], { name: "chat", url: "https://chat.example", token: "t0ken", min_severity: "faulted", delay_ns: "2m", format: "teams" }, { typed: "https://chat.example\n", files: { "token.txt": "t0ken" } }),
  of(a.addEmail, [], { name: "ops", address: "smtp.example", from: "SAN <san@example.com>", to: "a@example.com\nb@example.com", tls: "none" }),
  of(a.addEmail, [], { name: "ops", address: "smtp.example", from: "san@example.com", to: "a@example.com", user: "san", password: "s3cret" }, { typed: twice("s3cret") }),
  of(a.editReceiver, [webhook], { format: "slack", min_severity: "degraded", delay_ns: "2m" }),
  of(a.editReceiver, [webhook], { url: "https://chat.example/new", no_token: "on" }, { files: { "url.txt": "https://chat.example/new\n" } }),
  of(a.editReceiver, [email], { address: "mx.example", password: "s3cret", to: "b@example.com\nC, D <c@example.com>" }, { files: { "password.txt": "s3cret\n" } }),
  of(a.editReceiver, [email], { user: "", tls: "none" }),
  of(a.testReceiver, [{ name: "chat" }]),
  of(a.removeReceiver, [{ name: "chat" }]),

  of(a.scheduleScrub, [], { name: "scrub", when: "30 2 * * 1-5", time_zone: "Europe/Berlin", rate: "50M", covers: "volumes", volumes: "db,logs" }),
  of(a.scheduleSnapshots, [{ volumes: ["db", "logs"] }], { name: "hourly", together: "on", keep_weekly: "4", keep_monthly: "6" }),
  of(a.scheduleSnapshots, [], { name: "hourly", covers: "selector", selector: "app=db,!test", tenant: "-" }),
  of(a.scheduleSnapshots, [], { name, covers: "service", service: "db", max_freeze_ns: "20s", keep_hourly: "6", keep_yearly: "2" }),
  of(a.scheduleBackups, [{ volumes: ["db"] }], { name: "nightly", repository: "nas", keep_daily: "7", verify: "on", rate: "50M" }, { adminOnly: true }),
  of(a.editSchedule, [schedule("snapshot", { volumes: ["db"], keep: 24, keep_daily: 7, together: true })], { when: "hourly", keep: "48", keep_daily: "", together: "", volumes: "db,logs" }),
  of(a.editSchedule, [schedule("snapshot", { selector: "app=db", tenant: "-", keep: 24 })], { covers: "service", service: "db" }),
  of(a.editSchedule, [schedule("backup", { repository: "nas", service: "db", max_freeze_ns: 20e9, rate: 1024 })], { covers: "all", repository: "s3", rate: "", verify: "on" }, { adminOnly: true }),
  of(a.editSchedule, [schedule("scrub", { volumes: ["db"] })], { covers: "all", parallel: "4", time_zone: "Europe/Berlin" }),
  of(a.editSchedule, [schedule("save", { directory: "/a", passphrase_file: "/p", nodes: ["n1"] })], { directory: "/b c", nodes: "" }, { adminOnly: true }),
  of(a.runSchedule, [{ name: "nightly", job: "backup" }], {}, { adminOnly: true }),
  of(a.scheduleSave, [], { name: "save", directory: "/backup", passphrase_file: "/root/pass phrase" }, { adminOnly: true }),
  of(a.runSchedule, [{ name: "scrub", job: "scrub" }]),
  of(a.runSchedule, [{ name: "save", job: "save" }], {}, { adminOnly: true }),
  of(a.stopSchedule, [{ name: "scrub", job: "scrub" }]),
  of(a.removeSchedule, [{ name: "scrub", job: "scrub" }]),

  of(a.addUser, [""], { name: "ann", valid: "7d" }, webStatus),
  of(a.resetPassword, [{ name: "ann" }, ""], {}, webStatus),
  of(a.setRole, [{ name: "ann", role: "viewer" }], { role: "admin" }),
  of(a.removeUser, [{ name: "ann" }]),
  of(a.resetSecondFactor, [{ name: "ann" }]),
  of(a.closeLogin, [{ id: "3f9a61c20b7d48e5" }]),
  of(a.addConsoleName, [], { name: "san.example.com" }),
  of(a.removeConsoleName, [{ name: "san.example.com" }]),
];
