package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// featureWriter uses the features of cluster formats 3 and 4 with the binaries of a release.
type featureWriter struct {
	storedFeatures
	t *testing.T
	c *cluster.Cluster
	// model has the expected contents of the volumes and snapshots. It gets the same writes as the
	// cluster, so the record does not depend on what the release reads.
	model map[string][]byte
}

// storeFeatures writes the archive that TestReleasedFeatures opens.
func storeFeatures(t *testing.T, r release.Release, name string) {
	w := &featureWriter{t: t, model: map[string][]byte{}}
	w.Format, w.Network = r.Format, fmt.Sprint("127.201.", 85+slices.Index(release.All(t), r))
	w.LUNs = map[string]int{}
	programs := r.Bin(t)
	w.c = releaseNodes(t, w.stored)
	c, n1 := w.c, w.c.Nodes[0]
	for _, n := range c.Nodes {
		n.Programs = programs
	}
	configureFeatureNodes(c, w.stored)
	for _, dir := range []string{"plain", "sealed", "saves", "s3"} {
		if err := os.MkdirAll(storedFile(c, dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	w.file("passphrase", []byte(releasePassphrase))
	serveExternal(t, w.stored, storedFile(c, "s3"))
	c.Up()
	w.Target = n1.OpenTarget(t.Context(), "disks")
	world := &accessWorld{t: t, root: n1.API()}
	must[api.Account](world, api.PathAccounts, api.AccountCreate{Name: releaseUser, Secret: releaseSecret})
	must[api.Account](world, api.PathBindings, api.AccountBind{Target: w.Target, Account: releaseUser})

	w.storeGrownVolume()
	w.storeSnapshotsAndBackups()
	w.storeClonesAndImports()
	w.storeSettings()
	w.storeAccess()
	w.storeFormat4()
	w.losePowerDuringAClone()

	w.record()
	w.adm("cluster save FILES/cluster.bh --passphrase-file FILES/passphrase")
	n1.Stop()
	c.Nodes[1].Stop()

	w.Made, w.Contents = time.Now().UTC().Truncate(time.Second), map[string]string{}
	for volume := range w.model {
		w.Contents[volume] = w.sum(volume)
	}
	writeRecord(t, name+".json", w.storedFeatures)
	packSparse(t, name+".tar.gz", c.Dir, "n1/data", "n2/data", "n3/data", "files")
}

// record notes what the release reports about the state that it has stored.
func (w *featureWriter) record() {
	t, c, n1 := w.t, w.c, w.c.Nodes[0]
	c.Wait("the history has writes and a failover", 2*time.Minute, func() (bool, string) {
		w.Writes, w.Failovers = readHistory(t, n1)
		return len(w.Writes) > 0 && len(w.Failovers) > 0, fmt.Sprint(w.Writes, w.Failovers)
	})
	testwait.Until(t, "the next step of the history has stored the failover", time.Minute, func() (bool, string) {
		saved, err := os.ReadFile(filepath.Join(n1.Dir, "data", "history", "failovers-v1.json"))
		return bytes.Contains(saved, []byte(w.Failovers[0].Time.Format(time.RFC3339Nano))), fmt.Sprint(err, string(saved))
	})
	w.Lists = recordLists(t, n1, map[string]string{
		"volume list": "name uuid size block_size replicas luns tenant encrypted integrity limits labels write_through " +
			"reserved min_in_sync wwid serial deleted_name",
		"node list":              "name index labels alt_address",
		"lun list":               "target lun volume read_only wwid shared",
		"snapshot list":          "id name volume volume_uuid purpose created size group by held",
		"host list":              "name restricted volumes",
		"user list":              "name role",
		"tenant list":            "name quota provisioned volumes",
		"web user list":          "name role totp",
		"web name list":          "name node",
		"notify list":            "name type min_severity delay_ns mail format",
		"schedule list":          "name job when runs_as time_zone snapshot backup save scrub",
		"backup repository list": "name uuid location encrypted",
		"service list":           "name resources policy databases",
	})
	w.Samples = recordLists(t, n1, map[string]string{
		"audit":        "seq time kind name method path request result",
		"problem list": "code name acknowledgment",
	})
	w.Samples["audit"] = w.Samples["audit"][len(w.Samples["audit"])-5:]
	w.Samples["problem list"] = slices.DeleteFunc(w.Samples["problem list"],
		func(p map[string]any) bool { return p["acknowledgment"] == nil })
	w.Settings = map[string]map[string]any{}
	for command, fields := range map[string]string{"cluster self-heal": "enabled delay_ns parallel", "snapshot quota db": "volume quota",
		"cluster defaults": "replicas"} {
		w.Settings[command] = showDocument(t, n1, command)
		maps.DeleteFunc(w.Settings[command], func(field string, _ any) bool { return !slices.Contains(strings.Fields(fields), field) })
	}
}

// storeGrownVolume grows a volume with checksums past 121 GiB, which adds a checksum segment.
func (w *featureWriter) storeGrownVolume() {
	w.addLUN("grown", "--size 4M --replicas 1 --node n1 --integrity")
	w.writeLUN("grown", 0, labeledBlocks("grown", 0, grownData))
	w.adm(fmt.Sprint("volume resize grown --size ", int64(grownSize)))
	w.writeLUN("grown", grownAt, labeledBlocks("grown", grownAt, grownData+4096))
	w.Grown = w.volume("grown").UUID
}

func (w *featureWriter) storeSnapshotsAndBackups() {
	for _, v := range [][2]string{
		{"db", "--replicas 3 --node n3,n1,n2"},
		{"sums", "--replicas 2 --node n1,n3 --integrity"},
		{"secret", "--replicas 2 --node n1,n2 --encrypt --integrity"},
		{"keyed", "--replicas 1 --node n2 --encrypt"},
		{"rolled", "--replicas 2 --node n1,n2"},
	} {
		w.addLUN(v[0], "--size 4M "+v[1])
		w.model[v[0]] = make([]byte, 4<<20)
		w.write(v[0], "a", 0, 16)
	}
	w.file("s3-secret", []byte(releaseS3Secret))
	w.adm("backup repository add plain FILES/plain",
		"backup repository add sealed FILES/sealed --passphrase-file FILES/passphrase",
		"backup repository add s3 http://"+externalAddress(w.stored)+"/"+releaseBucket+"/site --region local --access-key "+
			releaseAccessKey+" --secret-key-file FILES/s3-secret --passphrase-file FILES/passphrase")
	backUp := func() {
		for _, b := range [][2]string{{"plain", "db"}, {"sealed", "secret"}, {"s3", "sums"}} {
			w.adm("backup create " + b[0] + " " + b[1])
			w.Backups = append(w.Backups, storedBackup{b[0], newestBackup(w.t, w.c.Nodes[0], b[0]).ID, w.sum(b[1])})
		}
	}
	w.snapshot("db,sums", "first")
	w.snapshot("secret", "first")
	w.snapshot("rolled", "good")
	backUp()
	w.write("db", "b", 8, 256)
	w.snapshot("db", "merged")
	w.write("db", "c", 192, 256)
	w.write("sums", "b", 1020, 64)
	w.write("secret", "b", 8, 12)
	w.write("rolled", "b", 8, 64)
	w.adm("volume resize db --size 6M")
	w.model["db"] = append(w.model["db"], make([]byte, 2<<20)...)
	w.write("db", "d", 5120, 64)
	w.snapshot("db", "second")
	w.adm("snapshot remove db merged --yes", "snapshot quota db 2G")
	delete(w.model, "db@merged")
	backUp() // these backups are incremental

	w.admWhenIdle("snapshot rollback rolled good --yes")
	w.noteRollback("rolled", "good")
}

// noteRollback updates the model after the rollback of a volume to its only snapshot.
func (w *featureWriter) noteRollback(volume, snapshot string) {
	for _, s := range listItems(w.t, w.c.Nodes[0], "snapshot", "list", volume) {
		if s["name"] != snapshot {
			w.model[fmt.Sprint(volume, "@", s["name"])] = w.model[volume]
		}
	}
	w.model[volume] = w.model[volume+"@"+snapshot]
}

func (w *featureWriter) storeClonesAndImports() {
	w.adm("snapshot clone db first copy --size 8M --replicas 2 --node n1,n2 --wait",
		"snapshot clone secret first view --read-only")
	w.model["copy"], w.model["view"] = slices.Concat(w.model["db@first"], make([]byte, 4<<20)), w.model["secret@first"]
	w.addLUN("copy", "")
	w.addLUN("view", "")
	w.write("copy", "a", 4, 8)

	w.model["renamed"] = slices.Concat(labeledBlocks("imported", 0, 8192), make([]byte, 4<<20-8192))
	w.importVolume("imported", w.model["renamed"], "--block-size 4096 --encrypt --replicas 1 --node n1")
	w.adm("volume rename imported renamed", "volume cache renamed --mode write-through")
}

// storeSettings adds schedules, receivers, labels and a secret of a service. Only the scrub can
// fall due while a test runs.
func (w *featureWriter) storeSettings() {
	w.file("url", []byte("http://"+externalAddress(w.stored)+releaseHookPath))
	w.file("token", []byte(releaseHookToken))
	w.adm("volume label sums app=shop tier=gold", "node label n1 zone=a rack=r1",
		"cluster self-heal on --delay 720h --parallel 3",
		"problem ack volume.single-replica keyed --comment accepted",
		"notify add webhook chat --url-file FILES/url --token-file FILES/token --delay 5s",
		"notify add email mail --server "+w.Network+".9:2587 --from san@example.com --to ops@example.com --user san "+
			"--password-file FILES/passphrase --min-severity faulted --delay 1h",
		"service add agent --no-start --ocf heartbeat:Dummy --secret-file Dummy:fake=FILES/passphrase",
		"schedule add snapshot snapshots --when every_36500d --selector app=shop --together --keep 24 --keep-daily 7",
		"schedule add scrub scrubs --when 30_2_*_*_1-5 --time-zone Europe/Berlin --volume sums --rate 50M",
		"schedule add backup offsite --when every_36500d --repository sealed --volume keyed --keep 30 --full-every 7 --verify",
		"schedule add save saves --when every_36500d --dir FILES/saves --passphrase-file FILES/passphrase --keep 3 --node n1",
		"schedule run snapshots --wait", "schedule run scrubs --wait", "schedule run offsite --wait", "schedule run saves --wait")
	w.Backups = append(w.Backups, storedBackup{"sealed", newestBackup(w.t, w.c.Nodes[0], "sealed").ID, w.sum("keyed")})
}

// losePowerDuringAClone cuts the power of n3 while a clone on n1 copies from it. Afterwards n3 misses
// writes and a snapshot, and the clone gets a write that only its map distinguishes from the source.
func (w *featureWriter) losePowerDuringAClone() {
	const mib = 96
	var template []byte
	for i := range mib {
		template = append(template, bytes.Repeat([]byte{byte(1 + i)}, 1<<20)...)
	}
	w.importVolume("template", template, "--replicas 1 --node n3")
	if w.volume("db").Primary != "n3" { // the history must get a failover
		w.adm("volume handover db --to n3")
	}
	w.write("db", "e", 64, 16)
	w.adm("snapshot create template gold", "snapshot clone template gold unfinished --replicas 1 --node n1")
	w.c.Nodes[2].PowerCut()
	w.c.Wait("n3 is fenced", time.Minute, func() (bool, string) {
		n, err := api.Get[api.Node](w.t.Context(), w.c.Nodes[0].API(), api.PathNodes+"/n3")
		return err == nil && n.State == api.NodeFenced, fmt.Sprint(err, n.State)
	})
	w.model["unfinished"] = template
	w.addLUN("unfinished", "")
	w.write("unfinished", "a", mib<<10-64, 64) // a whole chunk needs nothing from the source
	if tasks := w.adm("task list"); !bytes.Contains(tasks, []byte("unfinished")) {
		w.t.Fatalf("the clone finished before n3 lost power, so run the test again:\n%s", tasks)
	}
	w.write("db", "f", 320, 128)
	w.snapshot("db", "third")
	w.write("db", "g", 384, 8)
	w.write("sums", "c", 1028, 8)
}

// adm runs commands of clusteradm on n1 and returns the output of the last command. In a command,
// FILES stands for the directory of the archived files, and an underscore for a space in an argument.
func (w *featureWriter) adm(commands ...string) (out []byte) {
	w.t.Helper()
	expand := strings.NewReplacer("FILES", storedFile(w.c, ""), "_", " ")
	for _, command := range commands {
		args := strings.Fields(command)
		for i := range args {
			args[i] = expand.Replace(args[i])
		}
		out = admOn(w.t, w.c.Nodes[0], args...)
	}
	return out
}

// admWhenIdle repeats a command that the cluster refuses until it has noticed the last host's logout.
func (w *featureWriter) admWhenIdle(command string) {
	w.t.Helper()
	testwait.Until(w.t, command+" succeeds", time.Minute, func() error {
		_, err := tryAdmOn(w.t, w.c.Nodes[0], strings.Fields(command)...)
		return err
	})
}

func (w *featureWriter) file(name string, data []byte) {
	w.t.Helper()
	if err := os.WriteFile(storedFile(w.c, name), data, 0o600); err != nil {
		w.t.Fatal(err)
	}
}

func (w *featureWriter) volume(name string) (v api.Volume) {
	w.t.Helper()
	if err := json.Unmarshal(w.adm("volume show -o json "+name), &v); err != nil {
		w.t.Fatal(err)
	}
	return v
}

// addLUN maps a volume to the next LUN, and waits for its replicas. With --size, it creates the volume.
func (w *featureWriter) addLUN(volume, options string) {
	w.t.Helper()
	w.LUNs[volume] = 1 + len(w.LUNs)
	w.adm(fmt.Sprintf("lun create %s --target disks --lun %d %s", volume, w.LUNs[volume], options))
	w.c.Wait(volume+" is in sync", time.Minute, func() (bool, string) {
		v := w.volume(volume)
		return len(v.ISR) == len(v.Replicas), cluster.JSON(v)
	})
}

func (w *featureWriter) importVolume(volume string, data []byte, options string) {
	w.t.Helper()
	w.file("image", data)
	w.adm("volume import " + volume + " FILES/image " + options)
	if err := os.Remove(storedFile(w.c, "image")); err != nil {
		w.t.Fatal(err)
	}
}

// write writes labeled blocks to a volume and to its model.
func (w *featureWriter) write(volume, label string, offKiB, sizeKiB int64) {
	w.t.Helper()
	data := labeledBlocks(volume+"-"+label, offKiB<<10, sizeKiB<<10)
	copy(w.model[volume][offKiB<<10:], data)
	w.writeLUN(volume, offKiB<<10, data)
}

func (w *featureWriter) writeLUN(volume string, off int64, data []byte) {
	w.t.Helper()
	w.c.Wait(volume+" is written", time.Minute, func() (bool, string) {
		d := openRelease(w.t.Context(), w.t, w.c, w.Target, w.LUNs[volume])
		defer d.Close()
		err := d.WriteAt(w.t.Context(), data, off, block.FUA)
		return err == nil, fmt.Sprint(err)
	})
}

// snapshot takes a snapshot of the volumes, which are separated by commas.
func (w *featureWriter) snapshot(volumes, name string) {
	w.t.Helper()
	w.adm("snapshot create " + volumes + " " + name)
	for volume := range strings.SplitSeq(volumes, ",") {
		w.model[volume+"@"+name] = slices.Clone(w.model[volume])
	}
}

func (w *featureWriter) sum(volume string) string {
	return fmt.Sprintf("%x", sha256.Sum256(w.model[volume]))
}
