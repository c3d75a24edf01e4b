package features

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

const keysPassphrase = "correct horse"

// replaceFile replaces a file atomically, because a key command may be reading it.
func replaceFile(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path+".new", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
	return path
}

// awaitKeyProblems waits until status reports exactly the given problems with keys.
func awaitKeyProblems(t *testing.T, c *inprocess.Cluster, want ...api.ProblemCode) {
	t.Helper()
	await(t, c, api.PathStatus, fmt.Sprint("status reports ", want), func(s api.Status) bool {
		all := slices.Concat(s.Problems, s.Advice)
		for _, code := range []api.ProblemCode{api.ProblemClusterKeyNotSaved, api.ProblemBackupLocked, api.ProblemBackupKeyExposed} {
			if slices.ContainsFunc(all, func(p api.Problem) bool { return p.Code == code }) != slices.Contains(want, code) {
				return false
			}
		}
		return !s.Stale
	})
}

func savedClustersIn(dir string) []string {
	files, _ := filepath.Glob(filepath.Join(dir, "saved-clusters", "*"))
	return files
}

func TestScheduledBackupStoresTheSavedCluster(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n, plain, sealed := c.Leader(), t.TempDir(), t.TempDir()
	passphrase := " --passphrase-file " + replaceFile(t, filepath.Join(t.TempDir(), "passphrase"), keysPassphrase)
	typeCommand(t, c, n, "backup repository add plain "+plain)
	typeCommand(t, c, n, "backup repository add sealed "+sealed+passphrase)
	if out := runOnce(t, n, "schedule add backup plain --when monthly --repository plain"); !strings.Contains(out, "is not encrypted") {
		t.Errorf("the warning is missing: %s", out)
	}
	runOnce(t, n, "schedule run plain --wait")
	if files := savedClustersIn(plain); len(files) > 0 {
		t.Errorf("the unencrypted repository has %v", files)
	}
	cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: "db", Size: 1 << 20, Encrypted: true})
	runOnce(t, n, "schedule add backup nightly --when monthly --repository sealed")

	t.Log("a failed save fails the run, but not the backup")
	obstacle := replaceFile(t, filepath.Join(sealed, "saved-clusters"), "")
	refusal(t, n, "schedule run nightly --wait")
	if out := runOnce(t, n, "schedule show nightly"); !strings.Contains(out, "saved cluster") || !strings.Contains(out, "wrote the full") {
		t.Errorf("the run is described as: %s", out)
	}
	awaitKeyProblems(t, c, api.ProblemClusterKeyNotSaved)

	if err := os.Remove(obstacle); err != nil {
		t.Fatal(err)
	}
	runOnce(t, n, "schedule run nightly --wait")
	awaitKeyProblems(t, c)
	file := savedClustersIn(sealed)[0]
	object, _ := os.ReadFile(file)
	inner, key, _ := repo.UnlockSave(object, keysPassphrase)
	if _, keys, _, err := savefile.Decode(inner, key); err != nil || keys.AuthorityKey != "" || keys.Gossip != nil {
		t.Errorf("the save must be readable, and must not grant access to the cluster: %v", err)
	}

	t.Log("another cluster imports the master key, and has to save it")
	other := inprocess.New(t, 1).Up()
	n = other.Leader()
	cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: "db", Size: 1 << 20, Encrypted: true})
	saves := t.TempDir()
	refusal(t, n, "cluster save "+saves+"/not-mounted/cluster.bh"+passphrase)
	refusal(t, n, "cluster save "+saves+passphrase)
	for _, q := range []api.Save{{Passphrase: keysPassphrase, WillConfirm: true}, {StoredKeys: "another key"}} {
		if _, err := api.Post[api.Saved](t.Context(), n.API(), api.PathSave, q); err != nil {
			t.Fatal(err)
		}
	}
	awaitKeyProblems(t, other, api.ProblemClusterKeyNotSaved)
	typeCommand(t, other, n, "cluster save "+saves+"/cluster.bh"+passphrase)
	awaitKeyProblems(t, other)
	typeCommand(t, other, n, "volume key import "+file+passphrase)
	awaitKeyProblems(t, other, api.ProblemClusterKeyNotSaved)
	runOnce(t, n, "schedule add save nightly --when monthly --dir "+saves+passphrase)
	runOnce(t, n, "schedule run nightly --wait")
	awaitKeyProblems(t, other)
}

// TestKeyCommandProtectsARepository gives only one node a key command.
func TestKeyCommandProtectsARepository(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestScheduledBackupStoresTheSavedCluster
	t.Parallel()
	c := inprocess.New(t, 3)
	holder, n, dir := c.Nodes[2], c.Nodes[0], t.TempDir()
	vault := replaceFile(t, filepath.Join(t.TempDir(), "vault"), "none")
	holder.WriteConfig(fmt.Sprintf("[storage]\nkey_command = %q", "cat "+vault))
	c.Up()
	passphrase := " --passphrase-file " + replaceFile(t, filepath.Join(t.TempDir(), "passphrase"), keysPassphrase)
	first, second, third := strings.Repeat("1", 64), strings.Repeat("2", 64), strings.Repeat("3", 64)
	add := "backup repository add r " + dir + " --node n2"
	// provide changes the output of the key command, and restarts its control process.
	provide := func(output string) {
		t.Helper()
		const settled = "all backup repositories use the current secret"
		holder.KillControl()
		before := strings.Count(holder.Logs(), settled)
		replaceFile(t, vault, output)
		holder.Start()
		c.Wait(settled, time.Minute, func() (bool, string) { return strings.Count(holder.Logs(), settled) > before, "" })
	}
	awaitLocked := func() {
		t.Helper()
		c.Wait("the repository is locked", time.Minute, func() (bool, string) {
			out, err := n.Command(t.Context(), "clusteradm backup list r")
			return err != nil && strings.Contains(out, "need the secret of storage.key_command"), out
		})
		awaitKeyProblems(t, c, api.ProblemBackupLocked)
	}
	typeCommand(t, c, n, add+passphrase)
	typeCommand(t, c, n, "schedule add backup nightly --when monthly --repository r")

	t.Log("the existing repository is migrated, and a rotation makes its earlier form useless")
	provide(first)
	awaitKeyProblems(t, c, api.ProblemBackupKeyExposed)
	typeCommand(t, c, n, "cluster rotate-keys --yes")
	awaitKeyProblems(t, c)
	typeCommand(t, c, n, "schedule run nightly --wait")
	if len(savedClustersIn(dir)) == 0 {
		t.Error("the repository has no saved cluster")
	}

	if out := refusal(t, holder, "leave --yes"); !strings.Contains(out, "can unlock backup repository r") {
		t.Errorf("the only node with a key command cannot leave for another reason: %s", out)
	}

	t.Log("the secret is changed, and then lost")
	provide(second + "\n" + first)
	replaceFile(t, vault, first)
	awaitLocked()
	replaceFile(t, vault, second)
	awaitKeyProblems(t, c)
	typeCommand(t, c, n, "backup list r")
	replaceFile(t, vault, third)
	awaitLocked()
	typeCommand(t, c, n, add+" --replace"+passphrase)
	awaitKeyProblems(t, c)

	t.Log("the secret is removed")
	provide("none\n" + third)
	holder.KillControl()
	replaceFile(t, vault, "the key server is gone")
	holder.Start()
	typeCommand(t, c, n, "backup list r")
}
