package snapshots

import (
	"bytes"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// startPiped starts a clusteradm command line, and returns its standard output.
func startPiped(s *site, line string) (*exec.Cmd, io.ReadCloser) {
	cmd := exec.Command(filepath.Join(cluster.Bin(s.t), "clusteradm"),
		append(strings.Fields(line), "--timeout", patience.String(), "--socket", filepath.Join(s.node().Run, "clusterd.sock"))...)
	cmd.Stderr = s.t.Output()
	out, err := cmd.StdoutPipe()
	s.must(err)
	s.must(cmd.Start())
	s.t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	return cmd, out
}

// stalledExport starts an export to a pipe, and reads only its first byte.
func stalledExport(s *site, volume string) (*exec.Cmd, io.ReadCloser) {
	cmd, out := startPiped(s, "volume export "+volume+" -")
	_, err := out.Read(make([]byte, 1))
	s.must(err)
	return cmd, out
}

func exportOutlastsARestart(t *testing.T, s *site) {
	data := pattern(8, 16*mib)
	s.adm("volume import long " + rawImage(s, 16*mib, data, 0))
	cmd, out := stalledExport(s, "long")
	s.must(out.Close())
	if err, left := cmd.Wait(), s.adm("snapshot list long -o name"); err == nil || left != "" {
		t.Errorf("an export to a closed pipe returned %v, and left the snapshots %q", err, left)
	}

	cmd, out = stalledExport(s, "long")
	s.write("long", 15*mib, pattern(9, mib)) // is newer than the temporary snapshot
	node := s.node()
	node.KillControl()
	var rest bytes.Buffer
	read := make(chan error, 1)
	go func() {
		_, err := rest.ReadFrom(out)
		read <- err
	}()
	node.Start()
	s.must(<-read)
	if s.must(cmd.Wait()); !bytes.Equal(rest.Bytes(), data[1:]) {
		t.Error("the image differs from the volume as it was when the export began")
	}
	await(s, "all nodes are online", api.PathNodes+"?q=state=online", func(l api.List[api.Node]) bool {
		return !l.Stale && len(l.Items) == len(s.Nodes)
	})
}

// TestAbandonedTransfers waits for the real time limits of three minutes.
func TestAbandonedTransfers(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 3)
	s.adm("volume create slow --size 16MiB")
	s.adm("volume create killed --size 16MiB")
	stalledExport(s, "slow")
	killed, _ := stalledExport(s, "killed")
	s.must(killed.Process.Kill())
	beginLoad(s, "unwanted")
	_, dev := beginLoad(s, "wanted")
	s.must(dev.WriteAt(t.Context(), pattern(1, mib), 0, 0))
	time.Sleep(3 * time.Minute)

	incomplete := func(st api.Status, name string) *api.Problem {
		return cluster.Problem(st, api.ProblemVolumeIncomplete, name)
	}
	st := await(s, "the loads are problems", api.PathStatus, func(st api.Status) bool {
		return incomplete(st, "wanted") != nil && incomplete(st, "unwanted") != nil
	})
	s.adm(strings.TrimPrefix(incomplete(st, "unwanted").Command, "clusteradm ") + " --yes")
	s.adm("volume accept wanted --yes")
	s.expect("wanted", 0, pattern(1, mib))
	await(s, "the problems are gone", api.PathStatus, func(st api.Status) bool {
		return !st.Stale && incomplete(st, "wanted") == nil && incomplete(st, "unwanted") == nil
	})
	await(s, "only the running export has a snapshot", api.PathSnapshots, func(l api.List[api.Snapshot]) bool {
		return len(l.Items) == 1 && l.Items[0].Volume == "slow"
	})
}
