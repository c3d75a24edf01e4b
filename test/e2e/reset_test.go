package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestStartOver resets running nodes with and without quorum, and forms a second cluster from them. That
// cluster adopts the encrypted replica that one node has kept.
func TestStartOver(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n1, n2, n3 := c.Node("n1"), c.Node("n2"), c.Node("n3")
	adm := func(n *cluster.Node, command string) string {
		t.Helper()
		out, err := n.Command(t.Context(), "clusteradm "+command)
		if err != nil {
			t.Fatalf("%s on %s: %v\n%s", command, n.Name, err, out)
		}
		return out
	}
	reset := func(n *cluster.Node, args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), filepath.Join(cluster.Bin(t), "clusterd"),
			append([]string{"reset", "--config", n.ConfigPath}, args...)...)
		cmd.Env = append(os.Environ(), "BLOCKHOUSE_BOOT_ID="+n.BootID())
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	adm(n1, "volume create secret --size 4M --replicas 3 --encrypt")
	n1.WaitInSync("secret", 3)
	adm(n1, "web link")
	iqn := n1.OpenTarget(t.Context(), "disks")
	adm(n1, "lun create secret --target disks")

	var session *initiator.Session
	c.Wait("a host logs in", time.Minute, func() (bool, string) {
		var err error
		session, err = initiator.Login(t.Context(), n1.IP+":3260", iqn, initiator.Config{InitiatorName: "iqn.2026-11.test:host"})
		return err == nil, fmt.Sprint(err)
	})
	if out, err := reset(n1, c.Name, "--erase", "secret"); err == nil || !strings.Contains(out, "has a session at "+n1.IP+":3260") {
		t.Fatalf("a reset under a session: %v\n%s", err, out)
	}
	_ = session.Close()
	adm(n1, "volume show secret")

	t.Log("a reset that has erased nothing can be undone")
	out, err := reset(n1, c.Name)
	if err != nil || !strings.Contains(out, "volume key import") {
		t.Fatalf("reset of n1: %v\n%s", err, out)
	}
	n1.Gone()
	_, undo, _ := strings.Cut(out, "and start clusterd:\n")
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", undo).CombinedOutput(); err != nil || undo == "" {
		t.Fatalf("move the state back: %v\n%s", err, out)
	}
	n1.Start()
	c.WaitForVoters()
	n1.WaitInSync("secret", 3)

	out, err = reset(n1, c.Name, "--erase", "secret")
	if err != nil {
		t.Fatalf("reset of n1: %v\n%s", err, out)
	}
	n1.Gone()
	err = fs.WalkDir(os.DirFS(filepath.Join(n1.Dir, "data")), ".", func(path string, _ fs.DirEntry, err error) error {
		if path != "." && path != "volumes" {
			t.Errorf("the reset has left %s in data_dir\n%s", path, out)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	n3.Stop()
	if out, err = reset(n2, c.Name); err != nil || !strings.Contains(out, "kept the replicas of secret") {
		t.Fatalf("reset of n2, which has no quorum: %v\n%s", err, out)
	}
	n2.Gone()
	kept, _ := filepath.Glob(filepath.Join(n2.Dir, "data", "reset-*", "node.json"))
	if len(kept) != 1 {
		t.Fatalf("n2 has kept the identities %v, want one\n%s", kept, out)
	}

	n2.Start()
	n2.Init()
	n3.Start()
	join := "clusteradm join --if-not-exists " + n2.IP
	if out, err := n3.Command(t.Context(), join); err == nil || !strings.Contains(out, "belongs to another cluster") {
		t.Errorf("a join of n3, which was not reset: %v\n%s", err, out)
	}
	n1.Start()
	n1.Join(n2)
	adm(n2, "volume key import "+kept[0])
	adm(n2, "volume adopt secret")
	n2.WaitInSync("secret", 1)
}
