package web

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// request is something that a scenario cannot do with clusteradm. The type Request in
// scenarios/harness.ts describes the kinds.
type request struct {
	Kind      string `json:"kind"`
	Node      string `json:"node"`
	Volume    string `json:"volume"`
	Token     string `json:"token"`
	IOPS      int    `json:"iops"`
	Initiator string `json:"initiator"`
	Target    string `json:"target"`
	Lines     string `json:"lines"`
	Uneven    bool   `json:"uneven"`
}

// site is a real cluster with the hosts that use it.
type site struct {
	*cluster.Cluster
	owner testing.TB // the hosts stay connected until it ends
	// longestCommand is the duration of the slowest command of any host since it was last read, in ns.
	longestCommand atomic.Int64
}

// startSuite starts a cluster of three nodes, and the browser for one suite.
func startSuite(t testing.TB, s setup, profile string) *driver {
	t.Helper()
	testproc.Need(t, "chromium", "node")
	c := cluster.New(t, 3, cluster.Profile(profile), cluster.Config("[fence]\nhold_out = \"0s\"")).Up()
	s.Bin, s.Nodes = cluster.Bin(t), nodesOf(c)
	return startDriver(t, s, (&site{Cluster: c, owner: t}).handle)
}

func nodesOf(c *cluster.Cluster) (nodes []nodeInfo) {
	for _, n := range c.Nodes {
		nodes = append(nodes, nodeInfo{n.Name, "https://" + n.IP + ":7426", filepath.Join(n.Run, "clusterd.sock")})
	}
	return nodes
}

func (s *site) handle(t testing.TB, r request) (any, error) {
	s.For(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	switch r.Kind {
	case "kill":
		s.Node(r.Node).PowerCut()
		return nil, nil
	case "start":
		s.Node(r.Node).Start()
		return nil, nil
	case "join":
		return s.join(ctx, t, r)
	case "attach":
		return nil, s.attach(ctx, r)
	case "login":
		session, err := initiator.Login(ctx, s.Node(r.Node).IP+":3260", r.Target, initiator.Config{InitiatorName: r.Initiator})
		if err == nil {
			s.owner.Cleanup(func() { _ = session.Close() })
		}
		return nil, err
	case "longest-command":
		return time.Duration(s.longestCommand.Swap(0)).Seconds() * 1000, nil
	}
	return nil, fmt.Errorf("unknown request %q", r.Kind)
}

// join starts a new machine with the name of a lost node, and runs the console's command on it.
func (s *site) join(ctx context.Context, t testing.TB, r request) (string, error) {
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(r.Token), 0o600); err != nil {
		return "", err
	}
	machine := s.Node(r.Node).Replacement()
	machine.Start()
	out, err := machine.Command(ctx, r.Lines+" --token-file "+file)
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return out, nil
}

// attach does what "clusteradm disk attach" does on a host, with an initiator in this process
// instead of the kernel's.
func (s *site) attach(ctx context.Context, r request) error {
	stored, err := token.Read(r.Token)
	if err != nil {
		return err
	}
	client, err := token.Dial(stored, func(api.HostToken) {})
	if err != nil {
		return err
	}
	defer client.Close()
	var grant api.DiskGrant
	if err := client.Do(ctx, "POST", api.PathDisks, api.DiskAttach{Volume: r.Volume}, &grant); err != nil {
		return err
	}
	options := multipath.Options{NoPathTimeout: -1, Session: initiator.Config{InitiatorName: grant.Initiator,
		CHAP: &iscsi.CHAPCredentials{User: grant.User, Secret: []byte(grant.Secret)}, LogoutTimeout: time.Second}}
	for _, p := range grant.Portals {
		options.Paths = append(options.Paths, multipath.Target{Portal: p.Address, IQN: grant.Target, LUN: scsi.LUN(grant.LUN)})
	}
	disk, err := multipath.Open(ctx, options)
	for err != nil && ctx.Err() == nil { // the targets may not have applied the grant yet
		time.Sleep(200 * time.Millisecond)
		disk, err = multipath.Open(ctx, options)
	}
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	if r.IOPS > 0 {
		wg.Go(func() { s.load(s.owner.Context(), disk, r.IOPS, r.Uneven) })
	}
	s.owner.Cleanup(func() {
		wg.Wait()
		_ = disk.Close()
	})
	return nil
}

// load reads and writes the first 16 MiB of a disk until ctx is done. It ignores errors, because the
// scenarios kill nodes, and other tests verify the data. An uneven load changes its rate every few
// seconds, as that of an application does.
func (s *site) load(ctx context.Context, disk *multipath.Device, iops int, uneven bool) {
	tick := time.NewTicker(time.Second / time.Duration(iops))
	defer tick.Stop()
	block := make([]byte, 32<<10)
	for i := 0; ctx.Err() == nil; i++ {
		if uneven && i%(7*iops) == 0 {
			tick.Reset(time.Duration((0.6 + rand.Float64()) * float64(time.Second) / float64(iops)))
		}
		began, offset := time.Now(), rand.Int64N(512)*int64(len(block))
		if i%3 != 0 {
			_ = disk.ReadAt(ctx, block, offset)
		} else {
			block[0] = 1
			_ = disk.WriteAt(ctx, block, offset, 0)
		}
		if took := int64(time.Since(began)); took > s.longestCommand.Load() {
			s.longestCommand.Store(took)
		}
		<-tick.C
	}
}
