// Package cluster runs real clusterd processes for end-to-end tests: one folder,
// one loopback address and three processes a node. Every process ends with the
// test that started it.
//
// Only tests import it.
package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// Cluster is a set of nodes that may form one.
type Cluster struct {
	t       testing.TB // fails; For changes it
	owner   testing.TB // ends the processes
	Name    string
	Dir     string
	ips     []string // of the nodes; of 127.a.b unless Within says others
	Profile string   // of every node
	Extra   string   // more lines of every node's file
	start   func(node int, s testproc.Spec) *testproc.Proc
	Nodes   []*Node
	spares  int // addresses that Spare gave
}

// Option of New.
type Option func(*Cluster)

// Profile sets the profile of every node.
func Profile(p string) Option { return func(c *Cluster) { c.Profile = p } }

// Config adds lines to the end of every node's file; several add up.
func Config(lines string) Option { return func(c *Cluster) { c.Extra += lines + "\n" } }

// Within runs the nodes in a network namespace of the test's own, at addresses
// that it has, for instance that of a bridge.
func Within(nd *testnet.Node, ips ...string) Option {
	return func(c *Cluster) {
		c.start = func(_ int, s testproc.Spec) *testproc.Proc { return nd.Start(s) }
		c.ips = ips
	}
}

// Apart runs every node in the network namespace that its port leads to: what is
// done to the port is done to that node alone.
func Apart(ports ...*testnet.Port) Option {
	return func(c *Cluster) {
		c.start = func(i int, s testproc.Spec) *testproc.Proc { return ports[i].Node().Start(s) }
		for _, p := range ports {
			c.ips = append(c.ips, p.IP())
		}
	}
}

// At runs the nodes at these addresses of the loopback network.
func At(ips ...string) Option { return func(c *Cluster) { c.ips = ips } }

// New prepares n nodes n1… without starting them. It assigns the test to the integration tier.
func New(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	testproc.Tier(t, testproc.Integration)
	return NewInAnyTier(t, n, opts...)
}

// NewInAnyTier is New for the one cluster that the unit tier starts (test/smoke).
func NewInAnyTier(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	dir, err := os.MkdirTemp(testproc.ArtefactDir(t), "cluster-")
	if err != nil {
		t.Fatal(err)
	}
	c := &Cluster{t: t, owner: t, Name: "demo", Dir: dir, Profile: "normal"}
	c.start = func(_ int, s testproc.Spec) *testproc.Proc { return testproc.Start(t, s) }
	for _, o := range opts {
		o(c)
	}
	if c.ips == nil {
		block := freeBlock(t)
		for i := range 254 {
			c.ips = append(c.ips, fmt.Sprintf("%s.%d", block, 1+i))
		}
	}
	for i := 1; i <= n; i++ {
		c.Add(fmt.Sprintf("n%d", i))
	}
	return c
}

// freeBlock finds a loopback network of which no address serves our ports:
// packages are tested side by side.
func freeBlock(t testing.TB) string {
	// Between fork and exec a child holds a copy of the listener, so the port would stay taken after Close.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	for range 100 {
		b := fmt.Sprintf("127.%d.%d", 64+rand.IntN(128), 1+rand.IntN(250))
		l, err := net.Listen("tcp", b+".1:7420")
		if err == nil {
			_ = l.Close()
			return b
		}
	}
	t.Fatal("no free loopback network")
	return ""
}

// For lets a subtest use the cluster: what goes wrong from now until its end fails
// it, and the processes that it starts outlive it.
func (c *Cluster) For(t testing.TB) {
	before := c.t
	c.t = t
	t.Cleanup(func() { c.t = before })
}

// Add prepares one more node.
func (c *Cluster) Add(name string) *Node {
	c.t.Helper()
	ip := c.ips[len(c.Nodes)]
	n := &Node{c: c, Name: name, IP: ip, Dir: filepath.Join(c.Dir, name), Index: len(c.Nodes) + 1}
	// Unix socket paths are short: the artefact folder's may not be.
	run, err := os.MkdirTemp("", "bh-")
	if err != nil {
		c.t.Fatal(err)
	}
	c.owner.Cleanup(func() { _ = os.RemoveAll(run) })
	n.Run = run
	if err := os.MkdirAll(n.Dir, 0o755); err != nil {
		c.t.Fatal(err)
	}
	n.boot = uuid.NewString()
	n.WriteConfig("")
	c.Nodes = append(c.Nodes, n)
	return n
}

// Up starts every node, makes the first one found the cluster and the others
// join, and waits until all hold a lease and vote.
func (c *Cluster) Up() *Cluster {
	c.t.Helper()
	c.Start()
	c.Nodes[0].Init()
	for _, n := range c.Nodes[1:] {
		n.Join(c.Nodes[0])
	}
	c.Wait("every node online and voting", 60*time.Second, func() (bool, string) {
		s, err := c.Nodes[0].Status()
		if err != nil {
			return false, err.Error()
		}
		on := 0
		for _, n := range s.Nodes {
			if n.State == api.NodeOnline && (n.Vote == "voter" || n.Vote == "leader") {
				on++
			}
		}
		return on == len(c.Nodes), fmt.Sprintf("%d of %d", on, len(c.Nodes))
	})
	return c
}

// Wait polls until ok reports true. It fails the test only if a call that began after the limit
// reports false, because the test itself may have been paused until then.
func (c *Cluster) Wait(what string, limit time.Duration, ok func() (bool, string)) {
	c.t.Helper()
	end := time.Now().Add(limit)
	for {
		late := time.Now().After(end)
		done, saw := ok()
		if done {
			return
		}
		if late {
			c.t.Fatalf("not within %v: %s; last: %s", limit, what, saw)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Leader is the node that leads, waited for.
func (c *Cluster) Leader() *Node {
	c.t.Helper()
	var lead *Node
	c.Wait("a leader", time.Minute, func() (bool, string) {
		for _, n := range c.Nodes {
			if n.proc == nil {
				continue
			}
			s, err := n.Status()
			if err == nil && s.Quorum.Quorate && !s.Stale {
				lead = c.Node(s.Quorum.Leader)
				return lead != nil, s.Quorum.Leader
			}
		}
		return false, "nobody is quorate"
	})
	return lead
}

// Node finds a node by name, nil if there is none.
func (c *Cluster) Node(name string) *Node {
	for _, n := range c.Nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Node is one node: a folder, an address and its processes.
type Node struct {
	c          *Cluster
	Name       string
	IP         string
	Dir        string // data
	Run        string // sockets
	Index      int
	ConfigPath string
	Env        []string // of the next Start
	boot       string   // id of the kernel that the node takes itself to run on
	Programs   string   // folder of the programs of the next Start; empty: what Bin built
	proc       *testproc.Proc
	client     atomic.Pointer[api.Client] // of the newest start; others may ask meanwhile
	owned      map[int]func() error       // how to end each worker that was seen
}

// WriteConfig writes the node's file; extra lines go to its end.
func (n *Node) WriteConfig(extra string) {
	n.c.t.Helper()
	n.ConfigPath = filepath.Join(n.Dir, "clusterd.toml")
	text := fmt.Sprintf(`name = %q
data_dir = %q
run_dir = %q
profile = %q
[listen]
api = "%s:7420"
raft = "%s:7421"
gossip = "%s:7422"
iscsi = ["%s:3260"]
[log]
level = "debug"
%s
%s
`, n.Name, filepath.Join(n.Dir, "data"), n.Run, n.c.Profile, n.IP, n.IP, n.IP, n.IP, n.c.Extra, extra)
	if err := os.WriteFile(n.ConfigPath, []byte(text), 0o600); err != nil {
		n.c.t.Fatal(err)
	}
}

// Start runs control of every node and waits for their sockets.
func (c *Cluster) Start() {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.launch()
	}
	for _, n := range c.Nodes {
		n.ready()
	}
}

// Start runs control and waits for its socket.
func (n *Node) Start() {
	n.c.t.Helper()
	n.launch()
	n.ready()
}

func (n *Node) launch() {
	n.c.t.Helper()
	bin := n.Programs
	if bin == "" {
		bin = binaries(n.c.t)
	}
	n.proc = n.c.start(n.Index-1, testproc.Spec{Name: "clusterd-" + n.Name, LogDir: n.Dir, Env: append(slices.Clone(n.Env), "BLOCKHOUSE_BOOT_ID="+n.boot), Grace: time.Millisecond,
		Args: []string{filepath.Join(bin, "clusterd"), "--config", n.ConfigPath}})
	n.client.Store(api.Dial(filepath.Join(n.Run, "clusterd.sock")))
}

func (n *Node) ready() {
	n.c.t.Helper()
	n.c.Wait(n.Name+" answers", time.Minute, func() (bool, string) {
		_, err := n.Status()
		select {
		case <-n.proc.Done():
			n.c.t.Fatalf("clusterd of %s ended: %s", n.Name, n.proc.Tail(2000))
		default:
		}
		return err == nil, fmt.Sprint(err)
	})
}

// own registers the workers, so that they end with the test.
func (n *Node) own() {
	if n.owned == nil {
		n.owned = map[int]func() error{}
		// Control first, or it would start its workers again.
		n.c.owner.Cleanup(func() {
			if n.proc != nil {
				if err := n.proc.Kill(); err != nil {
					n.c.t.Error(err)
				}
			}
			n.own()
			for _, end := range n.owned {
				if err := end(); err != nil {
					n.c.t.Error(err)
				}
			}
			n.endLate()
		})
	}
	for _, k := range []link.Kind{link.Storage, link.Locks, link.Services} {
		if p, err := n.Worker(k); err == nil && p.Alive() && n.owned[p.PID] == nil {
			n.owned[p.PID] = testproc.Own(n.c.t, p.PID, p.Alive)
		}
	}
}

// endLate ends workers that control had just begun when it ended itself: they have not
// said who they are yet. Their arguments name the configuration, which is this node's own.
func (n *Node) endLate() {
	killByArguments("\x00--config\x00" + n.ConfigPath + "\x00")
}

// KillServices kills the processes that supervise the services of the node. They outlive Kill and
// PowerCut. Their arguments name a directory that belongs to this node alone.
func (n *Node) KillServices() { killByArguments("\x00worker\x00hold\x00" + n.Run + "/") }

func killByArguments(part string) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, f := range files {
		args, err := os.ReadFile(f)
		if err != nil || !strings.Contains(string(args), part) {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(f))); err == nil {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// Proc is the running control process.
func (n *Node) Proc() *testproc.Proc { return n.proc }

// API talks to the node's daemon.
func (n *Node) API() *api.Client { return n.client.Load() }

// Status asks the node, with a short deadline.
func (n *Node) Status() (api.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	n.own()
	return api.Get[api.Status](ctx, n.API(), api.PathStatus)
}

// Init founds the cluster.
func (n *Node) Init() {
	n.c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, n.API(), api.PathInit, api.Init{Cluster: n.c.Name}); err != nil {
		n.c.t.Fatalf("init on %s: %v", n.Name, err)
	}
	n.own()
}

// Join makes the node a member of the other's cluster.
func (n *Node) Join(via *Node) {
	n.c.t.Helper()
	if err := n.join(via); err != nil {
		n.c.t.Fatal(err)
	}
	n.own()
}

func (n *Node) join(via *Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	tok, err := setUp[api.Token](ctx, via, api.PathTokens, api.TokenCreate{})
	if err != nil {
		return fmt.Errorf("token from %s: %w", via.Name, err)
	}
	if _, err := api.Post[api.Done](ctx, n.API(), api.PathJoin, api.Join{Token: tok.Secret, Address: via.IP + ":7420"}); err != nil {
		return fmt.Errorf("join of %s: %w", n.Name, err)
	}
	return nil
}

// setUp posts a change that prepares a test and is safe to repeat. It repeats the request for up
// to a minute while the cluster has no leader.
func setUp[T any](ctx context.Context, n *Node, path string, in any) (T, error) {
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		v, err := api.Post[T](ctx, n.API(), path, in)
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return v, err
		}
		if code := api.AsError(err).Code; code != api.CodeNoQuorum && code != api.CodeTimeout {
			return v, err
		}
	}
}

// Found makes the first node the cluster, and all others join it at once.
func (c *Cluster) Found() {
	c.t.Helper()
	c.Nodes[0].Init()
	errs := make([]error, len(c.Nodes))
	var wg sync.WaitGroup
	for i, n := range c.Nodes[1:] {
		wg.Go(func() { errs[i] = n.join(c.Nodes[0]) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
	for _, n := range c.Nodes {
		n.own()
	}
}

// OpenTarget makes a target that every initiator may use, and returns its IQN.
func (n *Node) OpenTarget(ctx context.Context, name string) string {
	n.c.t.Helper()
	tg, err := setUp[api.Target](ctx, n, api.PathTargets, api.TargetCreate{Name: name, IfNotExists: true})
	if err != nil {
		n.c.t.Fatal(err)
	}
	open := true
	if _, err := setUp[api.Target](ctx, n, api.PathACLs, api.ACLChange{Target: tg.IQN, Open: &open}); err != nil {
		n.c.t.Fatal(err)
	}
	return tg.IQN
}

// Worker reads who the worker is.
func (n *Node) Worker(k link.Kind) (link.Proc, error) {
	return link.ReadPID(link.PIDFile(n.Run, string(k)))
}

// Report asks a worker without its control.
func (n *Node) Report(k link.Kind) (link.Report, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return link.Status(ctx, link.Socket(n.Run, k))
}

// CPU is the processor time that the node's processes have taken so far.
func (n *Node) CPU() time.Duration {
	n.c.t.Helper()
	pids := []int{n.proc.PID()}
	for _, p := range n.workers() {
		pids = append(pids, p.PID)
	}
	return testproc.CPU(n.c.t, pids...)
}

// KillControl is kill -9 of control alone.
func (n *Node) KillControl() {
	n.c.t.Helper()
	n.own()
	if err := n.proc.Signal(syscall.SIGKILL); err != nil {
		n.c.t.Fatalf("kill control of %s: %v", n.Name, err)
	}
	<-n.proc.Done()
	n.proc = nil
}

// workers are the node's running ones.
func (n *Node) workers() (ps []link.Proc) {
	for _, k := range []link.Kind{link.Storage, link.Locks, link.Services} {
		if p, err := n.Worker(k); err == nil && p.Alive() {
			ps = append(ps, p)
		}
	}
	return ps
}

// Signal sends sig to all of the node's processes, control first: it would start its
// workers again.
func (n *Node) Signal(sig syscall.Signal) {
	n.c.t.Helper()
	ps := n.workers()
	if err := n.proc.Signal(sig); err != nil {
		n.c.t.Fatalf("signal control of %s: %v", n.Name, err)
	}
	for _, p := range ps {
		_ = syscall.Kill(p.PID, sig)
	}
}

// Kill is kill -9 of all of the node's processes, at once.
func (n *Node) Kill() {
	n.c.t.Helper()
	n.own()
	ps := n.workers()
	n.Signal(syscall.SIGKILL)
	<-n.proc.Done()
	n.proc = nil
	for _, p := range ps {
		n.c.Wait("the worker is gone", time.Minute, func() (bool, string) { return !p.Alive(), "alive" })
	}
}

// PowerCut ends the node as the loss of its power does: what starts next runs on another
// kernel.
func (n *Node) PowerCut() {
	n.c.t.Helper()
	n.Kill()
	n.boot = uuid.NewString()
}

// Shutdown is a planned stop of the machine: like PowerCut, but clusterd is told.
func (n *Node) Shutdown() {
	n.c.t.Helper()
	n.Stop()
	n.boot = uuid.NewString()
}

// Move gives a node that does not run another address.
func (n *Node) Move(ip string) {
	n.c.t.Helper()
	n.IP = ip
	n.WriteConfig("")
}

// Spare is an address of the cluster's network that no node ever had.
func (c *Cluster) Spare() string {
	c.spares++
	return c.ips[len(c.ips)-c.spares]
}

// Clone prepares a machine with a copy of the node's disk, as it is now, at an address of
// its own. Start boots it.
func (n *Node) Clone() *Node {
	n.c.t.Helper()
	x := n.c.Add(n.Name + "-copy")
	x.Name = n.Name
	x.WriteConfig("")
	if out, err := exec.Command("cp", "-a", "--sparse=always", filepath.Join(n.Dir, "data"), x.Dir).CombinedOutput(); err != nil {
		n.c.t.Fatalf("copy the disk of %s: %v: %s", n.Name, err, out)
	}
	return x
}

// CloneWithMemory is Clone for a virtual machine that is copied while it runs. The copy has the
// same boot ID.
func (n *Node) CloneWithMemory() *Node {
	n.c.t.Helper()
	x := n.Clone()
	x.boot = n.boot
	return x
}

// Replacement prepares a machine with the name of the node, an empty disk and an address of its own.
func (n *Node) Replacement() *Node {
	n.c.t.Helper()
	x := n.c.Add(fmt.Sprintf("%s-%d", n.Name, len(n.c.Nodes)+1))
	x.Name, x.Env = n.Name, n.Env
	x.WriteConfig("")
	return x
}

// Scrap takes the newest machine away, which does not run, with its disk.
func (c *Cluster) Scrap(n *Node) {
	c.t.Helper()
	if n.proc != nil || c.Nodes[len(c.Nodes)-1] != n {
		c.t.Fatalf("%s at %s runs, or is not the newest", n.Name, n.IP)
	}
	c.Nodes = c.Nodes[:len(c.Nodes)-1]
	if err := os.RemoveAll(n.Dir); err != nil {
		c.t.Fatal(err)
	}
}

// Stop is a planned stop: SIGTERM, and everything of the node ends.
func (n *Node) Stop() { n.end(syscall.SIGTERM) }

// Replace ends control alone, as for an upgrade; Start runs the next one.
func (n *Node) Replace() { n.end(syscall.SIGHUP) }

func (n *Node) end(sig syscall.Signal) {
	n.c.t.Helper()
	if err := n.proc.Signal(sig); err != nil {
		n.c.t.Fatalf("stop %s: %v", n.Name, err)
	}
	select {
	case <-n.proc.Done():
	case <-time.After(60 * time.Second):
		n.c.t.Fatalf("%s does not stop: %s", n.Name, n.proc.Tail(2000))
	}
	n.proc = nil
}

// Gone takes note that control ended by itself, so that Start may follow.
func (n *Node) Gone() {
	<-n.proc.Done()
	n.proc = nil
}

// Running tells whether control runs.
func (n *Node) Running() bool { return n.proc != nil }

// Logs is what control and the workers wrote so far, over all starts.
func (n *Node) Logs() string {
	var b strings.Builder
	fs, _ := filepath.Glob(filepath.Join(n.Dir, "*.log"))
	for _, f := range fs {
		t, _ := os.ReadFile(f)
		b.Write(t)
	}
	return b.String()
}

// JSON formats a document for a failure message.
func JSON(v any) string {
	b, _ := json.MarshalIndent(v, "", " ")
	return string(b)
}

// Quorum asks the node who leads.
func (n *Node) Quorum() (api.Quorum, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return api.Get[api.Quorum](ctx, n.API(), api.PathQuorum)
}

// UseData puts another data folder in place of the node's, as a restored backup
// would be.
func (n *Node) UseData(from string) {
	n.c.t.Helper()
	data := filepath.Join(n.Dir, "data")
	if err := os.Rename(data, data+".aside"); err != nil {
		n.c.t.Fatal(err)
	}
	if err := os.Rename(from, data); err != nil {
		n.c.t.Fatal(err)
	}
	// The copies of volumes are not part of what control restores.
	if err := os.RemoveAll(filepath.Join(data, "volumes")); err != nil {
		n.c.t.Fatal(err)
	}
	if err := os.Rename(filepath.Join(data+".aside", "volumes"), filepath.Join(data, "volumes")); err != nil {
		n.c.t.Fatal(err)
	}
}
