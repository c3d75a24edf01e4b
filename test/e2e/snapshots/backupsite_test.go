package snapshots

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// backupSite is a cluster that has, or gets, the backup repository "r".
type backupSite struct {
	*cluster.Cluster
	t    testing.TB
	at   *cluster.Node // runs the commands
	iqn  string
	luns int
}

func newBackupSite(t testing.TB, nodes int) *backupSite {
	c := cluster.New(t, nodes).Up()
	return &backupSite{Cluster: c, t: t, at: c.Nodes[0], iqn: c.Nodes[0].OpenTarget(t.Context(), "disks")}
}

func (s *backupSite) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// try runs clusteradm. It repeats the command while a busy machine leaves the cluster without a leader.
func (s *backupSite) try(command string) (out string, err error) {
	s.t.Helper()
	const noQuorum = 5
	s.Wait(command, 3*time.Minute, func() (bool, string) {
		out, err = s.at.Command(s.t.Context(), "clusteradm "+command)
		exit, _ := errors.AsType[*exec.ExitError](err)
		return exit == nil || exit.ExitCode() != noQuorum, out
	})
	s.t.Logf("clusteradm %s\n%.600s", command, out)
	return out, err
}

func (s *backupSite) run(command string) string {
	s.t.Helper()
	out, err := s.try(command)
	s.must(err)
	return out
}

// refused runs a command that must fail and mention a name.
func (s *backupSite) refused(command, name string) {
	s.t.Helper()
	if out, err := s.try(command); err == nil || !strings.Contains(out, name) {
		s.t.Fatalf("%s: got %v, want an error that mentions %s", command, err, name)
	}
}

// start starts a job and returns its ID.
func (s *backupSite) start(command string) string {
	s.t.Helper()
	words := strings.Fields(s.run(command + " --no-wait -o name"))
	return words[len(words)-1]
}

func awaitBackupObject[T any](s *backupSite, path string, ok func(T) bool) (object T) {
	s.t.Helper()
	s.Wait(path, 3*time.Minute, func() (bool, string) {
		var err error
		object, err = api.Get[T](s.t.Context(), s.at.API(), path)
		return err == nil && ok(object), fmt.Sprintf("%v %.2000s", err, cluster.JSON(object))
	})
	return object
}

func (s *backupSite) awaitJob(id string, ok func(api.BackupJob) bool) api.BackupJob {
	s.t.Helper()
	j := awaitBackupObject(s, api.PathBackupJobs+"/"+id, func(j api.BackupJob) bool { return ok(j) || j.State.Finished() })
	if !ok(j) {
		s.t.Fatalf("the job has ended: %+v", j)
	}
	return j
}

func (s *backupSite) finish(id string) api.BackupJob {
	s.t.Helper()
	return s.awaitJob(id, func(j api.BackupJob) bool { return j.State == api.TaskDone })
}

func (s *backupSite) backups() []api.Backup {
	s.t.Helper()
	return awaitBackupObject(s, api.PathRepositories+"/r/backups", func(api.List[api.Backup]) bool { return true }).Items
}

func (s *backupSite) awaitProblem(code api.ProblemCode, name string, present bool) *api.Problem {
	s.t.Helper()
	return cluster.Problem(awaitBackupObject(s, api.PathStatus, func(st api.Status) bool {
		return !st.Stale && (cluster.Problem(st, code, name) != nil) == present
	}), code, name)
}

func (s *backupSite) awaitNoVolume(name string) {
	s.t.Helper()
	awaitBackupObject(s, api.PathVolumes, func(l api.List[api.Volume]) bool {
		return !slices.ContainsFunc(l.Items, func(v api.Volume) bool { return v.Name == name })
	})
}

// secretFile returns the path of a new file with one line.
func (s *backupSite) secretFile(line string) string {
	path := filepath.Join(s.t.TempDir(), "secret")
	s.must(os.WriteFile(path, []byte(line+"\n"), 0o600))
	return path
}

// open maps a volume as a LUN and logs in, as a host does.
func (s *backupSite) open(volume string) (disk block.Device) {
	s.t.Helper()
	s.luns++
	s.CreateLUN(api.LUNCreate{Target: s.iqn, Volume: volume, LUN: s.luns})
	var portals []string
	for _, n := range s.Nodes {
		portals = append(portals, n.IP+":3260")
	}
	s.Wait("a path to "+volume, time.Minute, func() (bool, string) {
		var err error
		disk, err = multipath.OpenURL(s.t.Context(), fmt.Sprintf("iscsi://%s/%s/%d", strings.Join(portals, ","), s.iqn, s.luns),
			multipath.Options{Session: initiator.Config{InitiatorName: "iqn.2026-11.test:" + volume}})
		return err == nil, fmt.Sprint(err)
	})
	s.t.Cleanup(func() { _ = disk.Close() })
	return disk
}

// scribble fills data with random bytes, and writes it at off.
func (s *backupSite) scribble(disk block.Device, data []byte, off int64) {
	s.t.Helper()
	for chunk := range slices.Chunk(data, 1<<20) {
		for i := 0; i < len(chunk); i += 8 {
			binary.LittleEndian.PutUint64(chunk[i:], rand.Uint64())
		}
		s.must(disk.WriteAt(s.t.Context(), chunk, off, 0))
		off += int64(len(chunk))
	}
}

func (s *backupSite) compare(volume string, want []byte) {
	s.t.Helper()
	disk, got := s.open(volume), make([]byte, 1<<20)
	defer disk.Close()
	if disk.Info().Size != int64(len(want)) {
		s.t.Fatalf("volume %s has %d bytes, want %d", volume, disk.Info().Size, len(want))
	}
	for off := 0; off < len(want); off += len(got) {
		if s.must(disk.ReadAt(s.t.Context(), got, int64(off))); !bytes.HasPrefix(want[off:], got) {
			s.t.Fatalf("volume %s differs in the MiB at offset %d", volume, off)
		}
	}
}
