package snapshots

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

const (
	patience = 90 * time.Second
	mib      = 1 << 20
)

// site is a running cluster in which each exported volume is LUN 1 of its own target.
type site struct {
	*cluster.Cluster
	t       *testing.T
	targets map[string]string // IQNs by volume name
}

func newSite(t *testing.T, nodes int, opts ...cluster.Option) *site {
	t.Helper()
	return &site{Cluster: cluster.New(t, nodes, opts...).Up(), t: t, targets: map[string]string{}}
}

// scenario runs a subtest on the cluster. Scenarios must not run in parallel.
func (s *site) scenario(name string, run func(t *testing.T, s *site)) {
	s.t.Run(name, func(t *testing.T) {
		s.For(t)
		run(t, &site{Cluster: s.Cluster, t: t, targets: s.targets})
	})
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// node returns the first running node.
func (s *site) node() *cluster.Node {
	for _, n := range s.Nodes {
		if n.Running() {
			return n
		}
	}
	s.t.Fatal("no node is running")
	return nil
}

// try runs clusteradm on the first running node, and returns its output and exit status.
// It waits for the end of an election, which a busy machine can cause at any time.
func (s *site) try(args ...string) (stdout, stderr string, exit int) {
	s.t.Helper()
	s.Wait("the cluster has quorum", patience, func() (bool, string) {
		stdout, stderr, exit = s.runOnce(args)
		return exit != api.CodeNoQuorum.Exit(), stderr
	})
	return stdout, stderr, exit
}

// request sends an API request to n, and waits for the end of an election as try does.
func (s *site) request(n *cluster.Node, method, path string, in, out any) error {
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		err := n.API().Do(s.t.Context(), method, path, in, out)
		if err == nil || api.AsError(err).Code != api.CodeNoQuorum || time.Now().After(end) {
			return err
		}
	}
}

func (s *site) runOnce(args []string) (stdout, stderr string, exit int) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(cluster.Bin(s.t), "clusteradm"), args...)
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(s.node().Run, "clusterd.sock"), "NO_COLOR=1")
	var out, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); !errors.As(err, new(*exec.ExitError)) {
		s.must(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// adm runs a clusteradm command line that must succeed, and returns its standard output.
func (s *site) adm(line string) string {
	s.t.Helper()
	out, errs, exit := s.try(strings.Fields(line)...)
	if exit != 0 {
		s.t.Fatalf("clusteradm %s: exit status %d\n%s%s", line, exit, out, errs)
	}
	return out
}

// refused runs a clusteradm command line that must fail with code, and returns its standard error.
func (s *site) refused(code api.Code, line string) string {
	s.t.Helper()
	out, errs, exit := s.try(strings.Fields(line)...)
	if exit != code.Exit() {
		s.t.Fatalf("clusteradm %s: exit status %d, want %d (%s)\n%s%s", line, exit, code.Exit(), code, out, errs)
	}
	return errs
}

// admJSON runs a command line with -o json, and decodes its output.
func admJSON[T any](s *site, line string) (doc T) {
	s.t.Helper()
	s.must(json.Unmarshal([]byte(s.adm(line+" -o json")), &doc))
	return doc
}

// await reads a path of the API until ok accepts the document.
func await[T any](s *site, what, path string, ok func(T) bool) T {
	s.t.Helper()
	return cluster.Await(s.Cluster, what, patience, func() (T, error) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
		defer cancel()
		return api.Get[T](ctx, s.node().API(), path)
	}, ok)
}

// createVolume creates and exports a volume, and waits until its replicas are in sync.
func (s *site) createVolume(name string, size int64, replicas int) api.Volume {
	s.t.Helper()
	s.targets[name] = s.node().OpenTarget(s.t.Context(), name)
	s.CreateLUN(api.LUNCreate{Target: s.targets[name], LUN: 1, Volume: name, Size: size, Replicas: replicas})
	return s.awaitVolume(name, "is in sync", func(v api.Volume) bool { return len(v.ISR) == replicas })
}

func (s *site) awaitVolume(name, what string, ok func(api.Volume) bool) api.Volume {
	s.t.Helper()
	return await(s, "volume "+name+" "+what, api.PathVolumes+"/"+name, ok)
}

func (s *site) volume(name string) api.Volume {
	s.t.Helper()
	return s.awaitVolume(name, "is known", func(v api.Volume) bool { return v.Health != api.HealthNoQuorum })
}

// open logs in to a volume on all nodes, after exporting it if necessary. The device is closed at
// the end of the test at the latest.
func (s *site) open(volume string) (dev *multipath.Device) {
	s.t.Helper()
	if s.targets[volume] == "" {
		s.targets[volume] = s.node().OpenTarget(s.t.Context(), volume)
		s.CreateLUN(api.LUNCreate{Target: s.targets[volume], LUN: 1, Volume: volume})
	}
	o := multipath.Options{Session: initiator.Config{InitiatorName: fmt.Sprintf("iqn.2026-12.test:host-%x", rand.Uint32())}}
	for _, n := range s.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: s.targets[volume], LUN: 1})
	}
	s.Wait("volume "+volume+" opens", patience, func() (bool, string) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 20*time.Second)
		defer cancel()
		var err error
		dev, err = multipath.Open(ctx, o)
		return err == nil, fmt.Sprint(err)
	})
	s.t.Cleanup(func() { _ = dev.Close() })
	return dev
}

// pattern returns n random bytes that depend only on seed.
func pattern(seed byte, n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(p)
	return p
}

// write logs in to a volume, writes and flushes data, and logs out.
func (s *site) write(volume string, off int64, data []byte) {
	s.t.Helper()
	dev := s.open(volume)
	for at := 0; at < len(data); at += mib {
		s.must(dev.WriteAt(s.t.Context(), data[at:min(at+mib, len(data))], off+int64(at), 0))
	}
	s.must(dev.Close())
}

// expectDevice fails the test unless dev has the data at off.
func (s *site) expectDevice(what string, dev block.Device, off int64, want []byte) {
	s.t.Helper()
	for at := 0; at < len(want); at += mib {
		got := make([]byte, min(mib, len(want)-at))
		s.must(dev.ReadAt(s.t.Context(), got, off+int64(at)))
		if !bytes.Equal(got, want[at:at+len(got)]) {
			s.t.Fatalf("%s has wrong data in the %d bytes at offset %d", what, len(got), off+int64(at))
		}
	}
}

// expect logs in to a volume, compares its data at off, and logs out.
func (s *site) expect(volume string, off int64, want []byte) {
	s.t.Helper()
	dev := s.open(volume)
	s.expectDevice("volume "+volume, dev, off, want)
	s.must(dev.Close())
}

// snapshot takes a snapshot of one volume.
func (s *site) snapshot(volume, name string) api.Snapshot {
	s.t.Helper()
	return admJSON[api.SnapshotGroup](s, "snapshot create "+volume+" "+name).Snapshots[0]
}

func (s *site) awaitSnapshot(volume, name, what string, ok func(api.Snapshot) bool) api.Snapshot {
	s.t.Helper()
	return await(s, "snapshot "+volume+"@"+name+" "+what, api.SnapshotPath(volume, name), ok)
}

// openSnapshot opens a snapshot through the storage worker of a node. The caller closes it.
func (s *site) openSnapshot(node string, snapshot api.Snapshot) (source snapdata.Source) {
	s.t.Helper()
	var id uint64
	_, err := fmt.Sscan(snapshot.ID, &id)
	s.must(err)
	s.Wait("snapshot "+snapshot.Name+" opens on "+node, patience, func() (bool, string) {
		source, err = snapdata.Local(s.Node(node).Run).Open(s.t.Context(), snapshot.VolumeUUID, id)
		return err == nil, fmt.Sprint(err)
	})
	return source
}

// expectSnapshot compares the data at off on every running node that has the snapshot.
func (s *site) expectSnapshot(volume, name string, off int64, want []byte) {
	s.t.Helper()
	snapshot := s.awaitSnapshot(volume, name, "is ready", func(x api.Snapshot) bool { return x.State == api.SnapshotReady })
	compared := false
	for _, node := range snapshot.Nodes {
		if s.Node(node).Running() {
			source := s.openSnapshot(node, snapshot)
			s.expectDevice("snapshot "+volume+"@"+name+" on "+node, source, off, want)
			s.must(source.Close())
			compared = true
		}
	}
	if !compared {
		s.t.Fatalf("no running node has snapshot %s@%s", volume, name)
	}
}
