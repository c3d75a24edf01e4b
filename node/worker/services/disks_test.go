package services

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// site is a fake node together with its cluster.
type site struct {
	mu     sync.Mutex
	here   bool          // the disk is attached on the node
	holder string        // the host that has the volume according to the cluster
	down   bool          // the cluster does not respond
	grown  int           // number of attempts to grow the filesystem
	tries  int           // number of attach attempts
	limit  time.Duration // time limit of the last detach, once no other process is changing disks
	waits  time.Duration // how long that detach may wait for other processes
	ends   time.Time     // the deadline of the last attach
}

func (s *site) Attach(ctx context.Context, c hostdisk.Cluster, w hostdisk.Wish) (hostdisk.Disk, error) {
	_, err := c.Attach(ctx, api.DiskAttach{Volume: w.Volume})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.here = s.here || err == nil
	s.ends, _ = ctx.Deadline()
	return hostdisk.Disk{}, err
}

func (s *site) DetachWithin(ctx context.Context, limit time.Duration, c hostdisk.Cluster, volume string, _ bool) error {
	s.mu.Lock()
	s.here = false
	end, _ := ctx.Deadline()
	s.limit, s.waits = limit, time.Until(end)
	s.mu.Unlock()
	return c.Detach(ctx, volume)
}

func (s *site) Has(string) (bool, error) { s.mu.Lock(); defer s.mu.Unlock(); return s.here, nil }

func (*site) PendingLogouts() ([]string, error) { return nil, nil }

func (*site) Follow(context.Context, hostdisk.Cluster, string) error { return nil }

func (s *site) Grow(context.Context, hostdisk.Cluster, string) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grown++
	return 0, hostdisk.ErrFilesystemNotGrown
}

// A filesystem grows before the next resource starts, and one that cannot grow is still used.
func TestAttachGrowsTheFilesystem(t *testing.T) {
	t.Parallel()
	s := &site{}
	d := &disks{host: s, cluster: cluster{s}, owed: t.TempDir(), log: zaptest.NewLogger(t)}
	if err := d.Attach(t.Context(), resource.Disk{Volume: "db", Mount: "/srv/db"}); err != nil || s.grown != 1 {
		t.Errorf("%d attempts to grow: %v", s.grown, err)
	}
}

// bootingCluster has no open portal at the first attempt.
type bootingCluster struct{ cluster }

func (c bootingCluster) Attach(ctx context.Context, q api.DiskAttach) (api.DiskGrant, error) {
	g, err := c.cluster.Attach(ctx, q)
	if c.tries == 1 {
		err = api.Errorf(api.CodeUnreachable, "", "no path is up")
	}
	return g, err
}

func TestAttachWaitsForAPortal(t *testing.T) {
	t.Parallel()
	s := &site{}
	d := &disks{host: s, cluster: bootingCluster{cluster{s}}, owed: t.TempDir()}
	if err := d.Attach(t.Context(), resource.Disk{Volume: "db"}); err != nil {
		t.Error(err)
	}
}

type cluster struct{ *site }

func (c cluster) Attach(context.Context, api.DiskAttach) (api.DiskGrant, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tries++
	if c.holder != "" && c.holder != "n1" {
		return api.DiskGrant{}, api.Errorf(api.CodeRefused, "", "%s has it", c.holder)
	}
	c.holder = "n1"
	return api.DiskGrant{}, nil
}

func (c cluster) Detach(context.Context, string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down {
		return errors.New("nobody leads")
	}
	c.holder = ""
	return nil
}

func (s *site) who() string { s.mu.Lock(); defer s.mu.Unlock(); return s.holder }

// A service has stopped once its disk is gone from the node. The volume is released as soon as the
// cluster responds.
func TestAVolumeIsGivenBack(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	s := &site{holder: "n2"}
	d := &disks{host: s, cluster: cluster{s}, owed: t.TempDir(), has: func(context.Context, string) (string, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.tries > 1 {
			s.holder = "" // n2 releases the volume only now
		}
		return "n2", nil
	}}
	if err := d.Attach(t.Context(), resource.Disk{Volume: "db"}); err != nil || s.who() != "n1" {
		t.Fatalf("who had it before gives it back, and %q has it: %v", s.who(), err)
	}

	s.down = true
	if err := d.Detach(t.Context(), "db", false); err != nil {
		t.Errorf("the service cannot stop without a leader: %v", err)
	}
	if s.who() != "n1" {
		t.Error("another node may have it already")
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { d.retryReleases(ctx, zaptest.NewLogger(t)) })
	defer wg.Wait()
	defer cancel()
	s.mu.Lock()
	s.down = false
	s.mu.Unlock()
	testwait.Until(t, "the volume is released", patience, func() bool { return s.who() == "" })
	testwait.Until(t, "no release is pending", patience, func() (bool, string) {
		owed, err := os.ReadDir(d.owed)
		return err == nil && len(owed) == 0, fmt.Sprint(owed, err)
	})
}

// slowSite is a site on which the attach of the volume "slow" does not return until release is closed.
type slowSite struct {
	*site
	entered, release chan struct{}
}

func (s slowSite) Attach(ctx context.Context, c hostdisk.Cluster, w hostdisk.Wish) (hostdisk.Disk, error) {
	if w.Volume != "slow" {
		return s.site.Attach(ctx, c, w)
	}
	close(s.entered)
	<-s.release
	return hostdisk.Disk{}, nil
}

// One slow volume delays neither the start nor the stop of another service.
func TestASlowVolumeBlocksNoOther(t *testing.T) {
	t.Parallel()
	s := slowSite{&site{}, make(chan struct{}), make(chan struct{})}
	d := &disks{host: s, cluster: cluster{s.site}, owed: t.TempDir()}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(s.release)
	wg.Go(func() { _ = d.Attach(t.Context(), resource.Disk{Volume: "slow"}) })
	<-s.entered
	ended := make(chan error, 1)
	wg.Go(func() {
		ended <- errors.Join(d.Attach(t.Context(), resource.Disk{Volume: "db"}), d.Detach(t.Context(), "db", false))
	})
	select {
	case err := <-ended:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(patience):
		t.Fatal("db is waiting for the slow volume")
	}
	if s.limit != detachTime || s.waits < attachTime/2 {
		t.Errorf("it had %v, want %v; and %v to wait for a command, want %v", s.limit, detachTime, s.waits, attachTime)
	}
}

// The timeouts of a service replace the default limits, even if they are longer.
func TestDisksUseTheDeadlineOfTheCaller(t *testing.T) {
	t.Parallel()
	s := &site{}
	d := &disks{host: s, cluster: cluster{s}, owed: t.TempDir()}
	end := time.Now().Add(24 * time.Hour)
	ctx, cancel := context.WithDeadline(t.Context(), end)
	defer cancel()
	if err := errors.Join(d.Attach(ctx, resource.Disk{Volume: "db"}), d.Detach(ctx, "db", false)); err != nil {
		t.Fatal(err)
	}
	if !s.ends.Equal(end) || s.limit < time.Hour || s.waits < time.Hour {
		t.Errorf("the attach ends at %v, want %v; the detach has %v and waits for %v", s.ends, end, s.limit, s.waits)
	}
}

// A volume that an operator has attached on this node does not belong to the service. Stopping the
// service would unmount the volume, and would get the node fenced if the volume is in use.
func TestAStartLeavesTheDisksOfOthers(t *testing.T) {
	t.Parallel()
	s := &site{here: true, holder: "n1"}
	r := newRig(t)
	r.stop()
	r.disks = &disks{host: s, cluster: cluster{s}, owed: t.TempDir()}
	r.work()
	r.s.Resources = []service.Resource{
		{Type: "volume", Name: "db", Params: map[string]string{"volume": "db"}},
		{Type: "script", Name: "fails", Params: map[string]string{"path": "/no/such/script"}},
	}
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 stopped")
	if here, _ := s.Has("db"); !here || s.who() != "n1" {
		t.Errorf("the machine has the disk: %v; the cluster says that %q has it", here, s.who())
	}
}

// daemon fakes the control process of n1 for the services worker. It tracks one disk.
type daemon struct {
	cfg config.Config

	mu   sync.Mutex
	disk api.Disk // an empty Host means that it is not attached
}

func newDaemon(t *testing.T, disk api.Disk) *daemon {
	t.Helper()
	dir, err := os.MkdirTemp("", "run") // short, for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	x := &daemon{cfg: config.Config{Name: "n1", RunDir: dir, DataDir: t.TempDir()}, disk: disk}
	ln, err := net.Listen("unix", x.cfg.Socket())
	if err != nil {
		t.Fatal(err)
	}
	srv := &httptest.Server{Listener: ln, Config: &http.Server{Handler: x, ReadHeaderTimeout: patience}}
	srv.Start()
	t.Cleanup(func() {
		srv.Close()
		_ = os.RemoveAll(dir)
	})
	return x
}

func (x *daemon) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case r.Method == http.MethodDelete:
		x.disk = api.Disk{}
	case r.Method == http.MethodPost && x.disk.Served:
		httpapi.WriteError(w, api.Errorf(api.CodeRefused, "", "a program of n1 has it"))
		return
	case r.Method == http.MethodPost:
		x.disk = api.Disk{Volume: "db", Host: "n1"}
	}
	_ = json.NewEncoder(w).Encode(api.List[api.Disk]{Items: []api.Disk{x.disk}})
}

func (x *daemon) who() string { x.mu.Lock(); defer x.mu.Unlock(); return x.disk.Host }

// disks returns the disks of a new worker on a node that has no disk attached.
func (x *daemon) disks(t *testing.T) *disks {
	t.Helper()
	d, err := newDisks(x.cfg, zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	d.host = &site{}
	return d
}

// If a service cannot attach its volume because a process on its node serves the volume, the
// service does not take the volume away from that process.
func TestAVolumeThatIsServedStays(t *testing.T) {
	t.Parallel()
	x := newDaemon(t, api.Disk{Volume: "db", Host: "n1", Served: true})
	d := x.disks(t)
	if err := d.Attach(t.Context(), resource.Disk{Volume: "db"}); api.AsError(err).Code != api.CodeRefused {
		t.Fatalf("attach: %v", err)
	}
	if err := d.Detach(t.Context(), "db", false); err != nil || x.who() != "n1" {
		t.Errorf("after the stop that follows a failed start %q has it: %v", x.who(), err)
	}
	if owed, err := os.ReadDir(d.owed); err != nil || len(owed) > 0 {
		t.Errorf("it is still to be given back: %v %v", owed, err)
	}
}

// A node that lost power releases the volumes of its services when it is a member again. The
// services may have been placed elsewhere, and no other node can attach the volumes until then.
func TestAVolumeIsGivenBackAfterAReboot(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	x := newDaemon(t, api.Disk{})
	if err := x.disks(t).Attach(t.Context(), resource.Disk{Volume: "db"}); err != nil || x.who() != "n1" {
		t.Fatalf("%q has it: %v", x.who(), err)
	}
	if err := os.RemoveAll(statefile.Dir(x.cfg.RunDir)); err != nil {
		t.Fatal(err)
	}

	d := x.disks(t)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { d.retryReleases(ctx, zaptest.NewLogger(t)) })
	defer wg.Wait()
	defer cancel()
	testwait.Until(t, "the volume is released", patience, func() bool { return x.who() == "" })
}

// rootless is a fake node as seen by a user other than root.
type rootless struct {
	*site
	unknown error
}

func (rootless) DetachWithin(context.Context, time.Duration, hostdisk.Cluster, string, bool) error {
	return api.Errorf(api.CodeDenied, "run it as root", "disks of this host are for root")
}

func (r rootless) Has(string) (bool, error) { return r.here, r.unknown }

// Without root, a detach succeeds if the disk was never attached. It fails if the disk is or may be
// attached.
func TestDisksWithoutRoot(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		here    bool
		unknown error
		left    bool
	}{{false, nil, false}, {true, nil, true}, {false, os.ErrPermission, true}} {
		s := &site{here: c.here}
		d := &disks{host: rootless{s, c.unknown}, cluster: cluster{s}, owed: t.TempDir()}
		if err := d.Detach(t.Context(), "db", false); (err != nil) != c.left {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
