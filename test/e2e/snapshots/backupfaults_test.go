package snapshots

import (
	"bytes"
	"context"
	"fmt"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore/s3test"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// TestFaultyProxy fails each request to a bucket in memory once with one of the faults, and in the soak
// tier with each of them.
func TestFaultyProxy(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(&s3test.Bucket{})
	t.Cleanup(server.Close)
	testFaultyProxy(t, objectstore.Config{Location: server.URL + "/backups/site", AccessKey: "access", SecretKey: "secret"},
		testproc.Selected(t, testproc.Soak))
}

// testFaultyProxy repeats an incremental backup, a full backup with its retention and a restore, until
// each of their requests has failed once. The faults run concurrently, each with its own volume and repository.
func testFaultyProxy(t *testing.T, server objectstore.Config, withEachFault bool) {
	site, failed := newBackupSite(t, 1), &sync.Map{}
	server.Region = "us-east-1"
	var lanes sync.WaitGroup
	defer lanes.Wait()
	for name, fault := range proxyFaults {
		if withEachFault {
			failed = &sync.Map{}
		}
		for i := range lanesPerFault {
			l := newFaultLane(t, site, server, fmt.Sprint("lane-", name, "-", i), fault, failed)
			if name == "403" { // while a request is held, its later response makes no difference
				l.proxy.held = make(chan chan struct{})
			}
			lanes.Go(func() {
				t.Run(l.name, func(t *testing.T) {
					l.t = t
					l.failEachRequest()
				})
			})
		}
	}
}

// lanesPerFault is the number of lanes that divide the requests of one fault. A lane mostly waits for the
// leader's next round.
const lanesPerFault = 2

// faultLane is a volume, a repository and a schedule with the same name, behind a faultyProxy.
type faultLane struct {
	backupSite
	name   string
	proxy  *faultyProxy
	direct *repo.Transfer // reads the repository without the proxy
	disk   block.Device
	data   []byte

	contents map[string][]byte // by the ID of the backup
	fixed    []string          // a scheduled backup and the manual backup that depends on it
	chain    []string          // the schedule's newest chain
	faults   map[string]int    // by operation
}

func newFaultLane(t *testing.T, site *backupSite, server objectstore.Config, name string, fault proxyFault, failed *sync.Map) *faultLane {
	server.Location += "/" + name
	address, err := url.Parse(server.Location)
	site.must(err)
	l := &faultLane{backupSite: *site, name: name, proxy: newFaultyProxy(t, address, fault, failed), data: make([]byte, 1<<20),
		contents: map[string][]byte{}, faults: map[string]int{}}
	site.run(fmt.Sprintf("backup repository add %s %s%s --region %s --access-key %s --secret-key-file %s", name, l.proxy.URL,
		address.Path, server.Region, server.AccessKey, site.secretFile(server.SecretKey)))
	site.run("volume create " + name + " --size 1M")
	site.run(fmt.Sprintf("schedule add backup %s --when monthly --repository %[1]s --volume %[1]s --keep 1 --full-every 2", name))
	l.disk = site.open(name)

	store, err := objectstore.New(server)
	site.must(err)
	access, _, err := repo.Init(t.Context(), store, "")
	site.must(err)
	r, err := repo.Open(t.Context(), store, access)
	site.must(err)
	l.direct = r.Transfer(0, func(repo.Progress) {})
	return l
}

func (l *faultLane) failEachRequest() {
	nightly := "schedule run " + l.name + " --wait"
	l.backUp("", nightly, false)
	l.backUp("", "backup create "+l.name+" "+l.name, true)
	l.fixed = l.chain
	l.backUp("", nightly, false)
	for more, restores := true, true; more || restores; {
		more = l.backUp("incremental backup", nightly, true)
		restores = restores && l.restore()
		more = l.backUp("full backup and retention", nightly, false) || more
	}
	l.t.Logf("failed requests: %v", l.faults)
}

// attempt runs a command, which must succeed although one of its requests fails. It reports whether a
// request has failed. If the proxy holds that request, another job of the repository must finish meanwhile.
func (l *faultLane) attempt(operation, command string) bool {
	l.t.Helper()
	l.proxy.begin(operation, l.fixed)
	done := make(chan error, 1)
	go func() {
		out, err := l.at.Command(l.t.Context(), "clusteradm "+command)
		if err != nil {
			err = fmt.Errorf("%s: %w: %s", command, err, out)
		}
		done <- err
	}()
	var err error
	select {
	case err = <-done:
	case release := <-l.proxy.held:
		func() {
			defer close(release)
			l.finish(l.start("backup verify " + l.name + " " + l.fixed[1]))
		}()
		err = <-done
	}
	victim := l.proxy.end()
	if err != nil {
		l.t.Fatalf("after the failure of %q: %v", victim, err)
	}
	if victim != "" {
		l.t.Log(victim)
		l.faults[operation]++
	}
	return victim != ""
}

// backUp changes the volume and runs a command that backs it up. The repository must then have exactly
// the backups that the schedule keeps, each with the right content.
func (l *faultLane) backUp(operation, command string, incremental bool) (faulted bool) {
	l.t.Helper()
	off := len(l.contents) % 16 * 4096
	l.scribble(l.disk, l.data[off:off+8192], int64(off))
	faulted = l.attempt(operation, command)

	catalog, err := l.direct.List(l.t.Context(), "")
	l.must(err)
	if !incremental {
		l.chain = nil
	}
	var ids []string
	for _, e := range catalog {
		if l.contents[e.ID] == nil && (e.Parent != "") == incremental {
			l.contents[e.ID], l.chain = bytes.Clone(l.data), append(l.chain, e.ID)
		}
		ids = append(ids, e.ID)
	}
	if len(l.chain) != map[bool]int{false: 1, true: 2}[incremental] || !slices.Equal(ids, slices.Concat(l.fixed, l.chain)) {
		l.t.Fatalf("the repository has %+v, want %v and %v", catalog, l.fixed, l.chain)
	}
	for _, id := range ids {
		chain, err := l.direct.Chain(l.t.Context(), id)
		l.must(err)
		got := make(memoryVolume, len(l.data))
		l.must(l.direct.Restore(l.t.Context(), chain, got, 0))
		if !bytes.Equal(got, l.contents[id]) {
			l.t.Fatalf("backup %s restores to other data", id)
		}
	}
	return faulted
}

// restore restores the newest backup into a volume, and compares that volume.
func (l *faultLane) restore() (faulted bool) {
	l.t.Helper()
	id, volume := l.chain[len(l.chain)-1], fmt.Sprint(l.name, "-copy", len(l.contents))
	file := filepath.Join(l.t.TempDir(), "image")
	faulted = l.attempt("restore", "backup restore "+l.name+" "+id+" "+volume)
	l.run("volume export " + volume + " " + file)
	got, err := os.ReadFile(file)
	l.must(err)
	if !bytes.Equal(got, l.contents[id]) {
		l.t.Fatalf("backup %s restores to other data", id)
	}
	l.run("volume delete " + volume + " --now --yes")
	awaitBackupObject(&l.backupSite, api.PathStatus, func(st api.Status) bool {
		return !slices.ContainsFunc(st.Problems, func(p api.Problem) bool { return p.Code == api.ProblemBackupDamaged })
	})
	return faulted
}

// memoryVolume is a repo.Destination.
type memoryVolume []byte

func (v memoryVolume) WriteAt(_ context.Context, p []byte, off int64, _ block.Flags) error {
	copy(v[off:], p)
	return nil
}

func (memoryVolume) Flush(context.Context) error { return nil }
