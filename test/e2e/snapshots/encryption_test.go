package snapshots

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// confidential is in every sector that the tests write to an encrypted volume.
const confidential = "CONFIDENTIAL"

// payroll returns a version of a volume's data, in which all sectors differ.
func payroll(version int) (data []byte) {
	for len(data) < mib {
		data = fmt.Appendf(data, "%s %02d %015d\n", confidential, version, len(data))
	}
	return data
}

// TestEncryptedVolumes takes encrypted volumes through the life of a cluster.
func TestEncryptedVolumes(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	n1, n2, n3 := s.Nodes[0], s.Nodes[1], s.Nodes[2]
	s.adm("volume create plain --size 1M")
	s.write("plain", 0, bytes.Repeat([]byte("PUBLIC!\n"), 64))
	if len(s.filesWith("PUBLIC!\n")) == 0 {
		t.Fatal("the search does not find the data of a plain volume")
	}
	s.refused(api.CodeUsage, "volume create x --encrypt --store mem: --size 1M")
	s.refused(api.CodeUsage, "lun create plain --encrypt --target "+s.targets["plain"])
	s.refused(api.CodeConflict, "volume create plain --size 1M --encrypt --if-not-exists")

	s.adm("volume create db --size 2M --replicas 3 --integrity --encrypt")
	s.adm("volume create solo --size 1M --node n2 --block-size 4096 --encrypt")
	s.adm("volume create gone --size 1M --node n3 --encrypt")
	for _, volume := range []string{"db", "solo", "gone"} {
		s.write(volume, 0, payroll(1))
	}
	s.overwriteAtomically("gone", payroll(1)[:4096])
	s.adm("volume resize db --size 4M")
	s.adm("lun delete gone --yes")
	s.adm("volume delete gone --yes")
	s.expectDifferentCiphertexts("db")
	saved := s.saveCluster()

	t.Log("a snapshot and a key rotation begin while n3 is down, and then all nodes lose power")
	n3.PowerCut()
	s.write("db", 0, payroll(2))
	s.awaitVolume("db", "has dropped n3", func(v api.Volume) bool { return !slices.Contains(v.ISR, "n3") })
	s.snapshot("db", "missed")
	s.write("db", 0, payroll(3))
	_, err := api.Post[api.KeyChange](t.Context(), n1.API(), api.PathKeys, api.RotateKeys{})
	s.must(err)
	n1.PowerCut()
	n2.PowerCut()
	s.Start()
	await(s, "the new keys are in use", api.PathKeys, func(c api.KeyChange) bool { return c.Phase == "use" || c.Phase == "done" })
	n2.PowerCut()
	n2.Start()
	await(s, "the rotation is complete", api.PathKeys, func(c api.KeyChange) bool { return c.Phase == "done" })
	s.expectOnEveryNode("db", payroll(3))
	s.awaitSnapshot("db", "missed", "is on all replicas", func(x api.Snapshot) bool { return len(x.Nodes) == 3 })
	s.expectSnapshot("db", "missed", 0, payroll(2))
	s.adm("volume undelete gone")
	s.adm("lun create gone --lun 1 --target " + s.targets["gone"])
	s.expect("gone", 0, payroll(1))

	t.Log("the only replica of a volume is replaced")
	s.snapshot("solo", "moved")
	s.write("solo", 0, payroll(4))
	oldFiles := replicaFile(n2, s.volume("solo"), "*")
	s.adm("volume replica replace solo n2 n1 --yes")
	s.Wait("n2 has erased its replica and key", patience, func() (bool, string) {
		left, err := filepath.Glob(oldFiles)
		return err == nil && len(left) == 0, fmt.Sprint(left, err)
	})
	s.expect("solo", 0, payroll(4))
	s.expectSnapshot("solo", "moved", 0, payroll(1))
	s.adm("snapshot clone db missed copy --wait") // a clone inherits the encryption
	s.expect("copy", 0, payroll(2))
	s.expectNowhere(confidential)

	t.Log("all nodes lose their keys, and the cluster is restored from before the rotation")
	s.keepOnlyVolumes()
	n1.Start()
	s.adm("init --restore " + saved + " --yes-i-reset-them n2,n3")
	for _, n := range []*cluster.Node{n2, n3} {
		n.Start()
		s.repeatOn(n, "init --restore "+saved)
	}
	s.expectOnEveryNode("db", payroll(3))
	s.expect("db", 3*mib, make([]byte, mib))
	s.expect("solo", 0, payroll(4))
	s.expectNowhere(confidential)
	for _, n := range s.Nodes { // two of them pass the keys on to the leader
		s.repeatOn(n, "volume key import "+saved)
	}
}

// TestEncryptedVolumeIsAdopted recovers a volume with a backup that is older than the first
// encrypted volume and than a key rotation.
func TestEncryptedVolumeIsAdopted(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak) // TestEncryptedVolumes has this subject
	s := newSite(t, 1)
	n, saved := s.Nodes[0], s.saveCluster()
	s.adm("cluster rotate-keys --yes")
	s.targets["db"] = n.OpenTarget(t.Context(), "db")
	s.adm("lun create db --lun 1 --size 1M --encrypt --target " + s.targets["db"])
	s.write("db", 0, payroll(1))
	v := s.volume("db")
	adopt := func() {
		s.repeatOn(n, "volume adopt "+v.UUID+" --as db")
		delete(s.targets, "db")
	}

	t.Log("a restore that keeps the newer keys")
	n.Shutdown()
	s.must(os.RemoveAll(filepath.Join(n.Dir, "data", "raft")))
	n.Start()
	s.adm("init --restore " + saved)
	adopt()
	s.expect("db", 0, payroll(1))

	t.Log("a restore on a blank node")
	s.keepOnlyVolumes()
	n.Start()
	s.adm("init --restore " + saved + " --yes-i-reset-them n1")
	adopt()
	s.expect("db", 0, payroll(1))

	t.Log("a new cluster, and the label of the replica is lost")
	s.keepOnlyVolumes()
	s.must(os.Remove(replicaFile(n, v, ".volume")))
	s.Up()
	adopt()
	s.awaitLocked("db", "clusteradm volume key import")
	file, passphrase := strings.Fields(saved)[0], filepath.Join(t.TempDir(), "wrong")
	s.must(os.WriteFile(passphrase, []byte("wrong horse\n"), 0o600))
	s.refused(api.CodeDenied, "volume key import "+file+" --passphrase-file "+passphrase)
	s.refused(api.CodeUsage, "volume key import "+passphrase+" --passphrase-file "+passphrase)
	s.adm("volume key import " + saved)
	s.expect("db", 0, payroll(1))
}

// TestEncryptionWithoutASavedCluster recovers the master key from the identity of a former cluster's node.
func TestEncryptionWithoutASavedCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n, old := s.Nodes[0], filepath.Join(t.TempDir(), "node.json")
	s.targets["db"] = n.OpenTarget(t.Context(), "db")
	s.adm("lun create db --lun 1 --size 1M --encrypt --target " + s.targets["db"])
	s.write("db", 0, payroll(1))
	b, err := os.ReadFile(filepath.Join(n.Dir, "data", "node.json"))
	s.must(err)
	s.must(os.WriteFile(old, b, 0o600))
	s.keepOnlyVolumes()
	s.Up()
	s.repeatOn(n, "volume key import "+old)
	s.repeatOn(n, "volume adopt db")
	delete(s.targets, "db")
	s.expect("db", 0, payroll(1))
}

// TestEncryptionKeyCommand adds, withholds and changes a node's external secret.
func TestEncryptionKeyCommand(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n, vault := s.Nodes[0], filepath.Join(t.TempDir(), "vault")
	first, second := fmt.Sprintf("%x", pattern(1, 32)), fmt.Sprintf("%x", pattern(2, 32))
	provide := func(output string) { s.must(os.WriteFile(vault, []byte(output), 0o600)) }
	restart := func(command string) {
		n.Shutdown()
		n.WriteConfig(fmt.Sprintf("[storage]\nkey_command = %q", command))
		n.Start()
	}
	awaitReseals := func(count int) {
		s.Wait("the key files are resealed", patience, func() (bool, string) {
			return strings.Count(n.Logs(), "all key files use the current secret") >= count, ""
		})
	}
	for _, volume := range []string{"db", "gone"} {
		s.adm("volume create " + volume + " --size 1M --encrypt")
		s.write(volume, 0, payroll(1))
	}
	s.adm("lun delete gone --yes")
	s.adm("volume delete gone --yes")
	provide(first)
	restart("cat " + vault)
	awaitReseals(1)

	restart("") // the node's disks alone are not sufficient
	s.awaitLocked("db", "storage.key_command")

	provide("the vault is sealed")
	restart("cat " + vault)
	s.awaitLocked("db", "storage.key_command")
	s.repeatOn(n, "volume create plain --size 1M --if-not-exists")
	s.write("plain", 0, pattern(3, 512))
	provide(second + "\n" + first)
	s.expect("db", 0, payroll(1))
	awaitReseals(2)

	provide(second)
	restart("cat " + vault)
	s.expect("db", 0, payroll(1))
	s.adm("volume undelete gone")
	s.adm("lun create gone --lun 1 --target " + s.targets["gone"])
	s.expect("gone", 0, payroll(1))
	s.adm("volume create new --size 1M --encrypt")
	s.write("new", 0, payroll(2))
	for _, text := range []string{confidential, second, string(pattern(2, 32))} {
		s.expectNowhere(text)
	}
}

func replicaFile(n *cluster.Node, v api.Volume, suffix string) string {
	return filepath.Join(n.Dir, "data", "volumes", v.UUID+suffix)
}

// filesWith returns the files and logs of all nodes that contain text.
func (s *site) filesWith(text string) (found []string) {
	s.t.Helper()
	search := func(path string, entry fs.DirEntry, err error) error {
		var b []byte
		if err == nil && entry.Type().IsRegular() {
			b, err = os.ReadFile(path)
		}
		if bytes.Contains(b, []byte(text)) {
			found = append(found, path)
		}
		if errors.Is(err, fs.ErrNotExist) { // the nodes are running
			return nil
		}
		return err
	}
	for _, n := range s.Nodes {
		s.must(errors.Join(filepath.WalkDir(n.Dir, search), filepath.WalkDir(n.Run, search)))
		if strings.Contains(n.Logs(), text) {
			found = append(found, "the log of "+n.Name)
		}
	}
	return found
}

func (s *site) expectNowhere(text string) {
	s.t.Helper()
	if found := s.filesWith(text); len(found) > 0 {
		s.t.Fatalf("%q is in %v", text, found)
	}
}

func (s *site) expectDifferentCiphertexts(volume string) {
	s.t.Helper()
	v, seen := s.volume(volume), map[string]bool{}
	for _, node := range v.ISR {
		b, err := os.ReadFile(replicaFile(s.Node(node), v, ".img"))
		s.must(err)
		seen[string(b[:16])] = true
	}
	if !v.Encrypted || len(seen) != len(v.ISR) {
		s.t.Fatalf("%d keys for %s", len(seen), cluster.JSON(v))
	}
}

// overwriteAtomically writes data at offset 0, which puts the previous data into the journal.
func (s *site) overwriteAtomically(volume string, data []byte) {
	s.t.Helper()
	cdb, err := scsi.Build(scsi.OpWriteAtomic16, scsi.NoSA, scsi.Arg{ID: scsi.FCount, Value: uint64(len(data) / 512)})
	s.must(err)
	s.Wait("an atomic write succeeds", patience, func() (bool, string) {
		ctx, primary := s.t.Context(), s.Node(s.volume(volume).Primary)
		session, err := initiator.Login(ctx, primary.IP+":3260", s.targets[volume],
			initiator.Config{InitiatorName: "iqn.2026-12.test:atomic"})
		if err != nil {
			return false, err.Error()
		}
		defer session.Close()
		if _, err := session.OpenLUN(ctx, 1); err != nil { // clears the unit attentions
			return false, err.Error()
		}
		result, err := session.Exec(ctx, 1, cdb.Bytes(), scsi.DirOut, data, nil)
		if err == nil {
			err = result.Err()
		}
		return err == nil, fmt.Sprint(err)
	})
}

// expectOnEveryNode makes each node in turn serve a volume, and compares the data.
func (s *site) expectOnEveryNode(volume string, want []byte) {
	s.t.Helper()
	for _, n := range s.Nodes {
		s.awaitVolume(volume, "is in sync", func(v api.Volume) bool { return len(v.ISR) == len(s.Nodes) })
		s.repeatOn(n, "volume handover "+volume+" --stay --to "+n.Name)
		s.expect(volume, 0, want)
	}
}

// awaitLocked waits until a volume is not served, and its cause has the advice.
func (s *site) awaitLocked(volume, advice string) {
	s.t.Helper()
	v := s.awaitVolume(volume, "is locked", func(v api.Volume) bool {
		return v.Health == api.HealthFaulted && strings.Contains(v.Cause, advice)
	})
	s.t.Log(v.Cause, v.Command)
}

// repeatOn repeats a command on a node of a cluster that is still starting, until it succeeds.
func (s *site) repeatOn(n *cluster.Node, line string) {
	s.t.Helper()
	s.Wait(line, patience, func() (bool, string) {
		out, err := n.Command(s.t.Context(), "clusteradm "+line)
		return err == nil, out
	})
}

// saveCluster saves the cluster, and returns the arguments that name the file and its passphrase.
func (s *site) saveCluster() string {
	s.t.Helper()
	dir := s.t.TempDir()
	s.must(os.WriteFile(dir+"/passphrase", []byte("correct horse\n"), 0o600))
	args := dir + "/saved --passphrase-file " + dir + "/passphrase"
	s.adm("cluster save " + args)
	return args
}

// keepOnlyVolumes powers all nodes off, and deletes everything in data_dir except the volumes.
func (s *site) keepOnlyVolumes() {
	s.t.Helper()
	for _, n := range s.Nodes {
		n.PowerCut()
	}
	for _, n := range s.Nodes {
		files, err := filepath.Glob(filepath.Join(n.Dir, "data", "*"))
		s.must(err)
		for _, f := range files {
			if filepath.Base(f) != "volumes" {
				s.must(os.RemoveAll(f))
			}
		}
	}
}
