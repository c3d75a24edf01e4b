// Package cluster runs real clusterd processes for end-to-end tests. Each node has one directory,
// one loopback address, and its own control and worker processes. Every process is stopped when the
// test that started it finishes.
package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Cluster is a set of nodes that can form a cluster.
type Cluster struct {
	t          testing.TB // receives failures; For replaces it
	owner      testing.TB // its cleanup kills the processes
	Name       string
	Dir        string
	ips        []string // node addresses; in 127.a.b.0/24 unless an option sets them
	Profile    string   // profile of every node
	Extra      string   // extra lines for every node's configuration file
	start      func(n *Node, s testproc.Spec) Process
	namespaces []*testnet.Node // the network namespace of each node, with Apart
	Nodes      []*Node
	spares     int // number of addresses that Spare has returned
}

// Option configures a Cluster in New.
type Option func(*Cluster)

// Profile sets the profile of every node.
func Profile(p string) Option { return func(c *Cluster) { c.Profile = p } }

// Config appends lines to every node's configuration file. It can be given more than once.
func Config(lines string) Option { return func(c *Cluster) { c.Extra += lines + "\n" } }

// Within runs the nodes in one of the test's network namespaces. The addresses must exist in that
// namespace, for example on a bridge.
func Within(nd *testnet.Node, ips ...string) Option {
	return func(c *Cluster) {
		c.start = func(_ *Node, s testproc.Spec) Process { return nd.Start(s) }
		c.ips = ips
	}
}

// Apart runs each node in the network namespace that its port leads to, so a fault injected at a
// port affects only that node.
func Apart(ports ...*testnet.Port) Option {
	return func(c *Cluster) {
		c.start = func(n *Node, s testproc.Spec) Process { return ports[n.Index-1].Node().Start(s) }
		for _, p := range ports {
			c.ips, c.namespaces = append(c.ips, p.IP()), append(c.namespaces, p.Node())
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
	dir, err := os.MkdirTemp(testproc.ArtifactDir(t), "cluster-")
	if err != nil {
		t.Fatal(err)
	}
	c := &Cluster{t: t, owner: t, Name: "demo", Dir: dir, Profile: "normal"}
	c.start = func(_ *Node, s testproc.Spec) Process { return testproc.Start(t, s) }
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

// freeBlock returns the prefix of a loopback /24 network in which the first node's API port is
// free. Other packages are tested concurrently and may be using other such networks.
func freeBlock(t testing.TB) string {
	// Between fork and exec a child process holds a copy of the listener, so without this lock the
	// port could remain in use after Close.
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

// For lets a subtest use the cluster. Until the subtest finishes, failures are reported to it. The
// processes that it starts outlive it.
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
	// Unix socket paths have a length limit, which the artifact directory's path may exceed.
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

// Up starts every node, initializes the cluster on the first node, joins the others, and waits
// until every node holds a lease and is a voter.
func (c *Cluster) Up() *Cluster {
	c.t.Helper()
	c.Start()
	c.Nodes[0].Init()
	for _, n := range c.Nodes[1:] {
		n.Join(c.Nodes[0])
	}
	c.WaitForVoters()
	return c
}

// WaitForVoters waits until every node holds a lease and is a voter, and its storage worker has received
// that lease. Before that, the node answers logins with "service unavailable", and a change to a target
// does not wait for it.
func (c *Cluster) WaitForVoters() {
	c.t.Helper()
	c.Wait("every node online, voting and serving", 60*time.Second, func() (bool, string) {
		s, err := c.Nodes[0].Status()
		if err != nil {
			return false, err.Error()
		}
		on := 0
		for _, n := range s.Nodes {
			w, stores := n.Workers["storage"]
			if n.State == api.NodeOnline && (n.Vote == "voter" || n.Vote == "leader") && (!stores || w.State == "serving") {
				on++
			}
		}
		return on == len(c.Nodes), fmt.Sprintf("%d of %d: %s", on, len(c.Nodes), JSON(s.Nodes))
	})
}

// Wait calls testwait.Until for the test of the cluster.
func (c *Cluster) Wait(what string, limit time.Duration, ok func() (bool, string)) {
	c.t.Helper()
	testwait.Until(c.t, what, limit, ok)
}

// Leader waits until the cluster has a leader and returns that node.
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
		return false, "no node is quorate"
	})
	return lead
}

// Node returns the node with the given name, or nil if there is none.
func (c *Cluster) Node(name string) *Node {
	for _, n := range c.Nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Node is one test node, with its directory, address and processes.
type Node struct {
	c           *Cluster
	Name        string
	IP          string
	Portal      string // address for iSCSI, if that is not IP; WriteConfig applies it
	Alt         string // second cluster address, if any; WriteConfig applies it
	Replication string // address for replication, if that is not IP; WriteConfig applies it
	Dir         string // data
	Run         string // sockets
	Index       int
	ConfigPath  string
	Env         []string // environment for the next Start
	boot        string   // simulated kernel boot ID
	// Programs is the directory of the binaries for the next Start. If it is empty, the binaries
	// that Bin built are used.
	Programs string
	proc     Process
	client   atomic.Pointer[api.Client] // replaced by each start; may be read concurrently
	owned    map[int]func() error       // kill function of each worker seen so far, by PID
}

// WriteConfig writes the node's configuration file, with the extra lines at its end.
func (n *Node) WriteConfig(extra string) {
	n.c.t.Helper()
	n.ConfigPath = filepath.Join(n.Dir, "clusterd.toml")
	alt := ""
	if n.Alt != "" { // earlier releases do not know the key
		alt = fmt.Sprintf("advertise_alt = %q\n", n.Alt)
	}
	if n.Replication != "" {
		alt += fmt.Sprintf("replica = \"%s:7424\"\n", n.Replication)
	}
	text := fmt.Sprintf(`name = %q
data_dir = %q
run_dir = %q
profile = %q
[listen]
api = "%s:7420"
raft = "%s:7421"
gossip = "%s:7422"
iscsi = ["%s:3260"]
%s[log]
level = "debug"
%s
%s
`, n.Name, filepath.Join(n.Dir, "data"), n.Run, n.c.Profile, n.IP, n.IP, n.IP, cmp.Or(n.Portal, n.IP), alt, n.c.Extra, extra)
	if err := os.WriteFile(n.ConfigPath, []byte(text), 0o600); err != nil {
		n.c.t.Fatal(err)
	}
}

// Start starts the control process of every node and waits until each responds on its socket.
func (c *Cluster) Start() {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.launch()
	}
	for _, n := range c.Nodes {
		n.ready()
	}
}

// Start starts the control process and waits until it responds on its socket.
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
	n.proc = n.c.start(n, testproc.Spec{Name: "clusterd-" + n.Name, LogDir: n.Dir,
		Env: append(slices.Clone(n.Env), "BLOCKHOUSE_BOOT_ID="+n.boot), Grace: time.Millisecond,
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

// own registers the workers so that they are killed when the test finishes.
func (n *Node) own() {
	if n.owned == nil {
		n.owned = map[int]func() error{}
		// Kill the control process first, or it would restart its workers.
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
	for _, k := range []ipc.Kind{ipc.Storage, ipc.Locks, ipc.Services} {
		if p, err := n.Worker(k); err == nil && p.Alive() && n.owned[p.PID] == nil {
			n.owned[p.PID] = testproc.Own(n.c.t, p.PID, p.Alive)
		}
	}
}

// endLate kills workers that the control process started just before it exited and that have not
// written their PID files yet. It finds them by their arguments, which contain the path of this
// node's configuration file.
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

// API returns a client for the node's daemon.
func (n *Node) API() *api.Client { return n.client.Load() }

// Status queries the node's status, with a short deadline.
func (n *Node) Status() (api.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	n.own()
	return api.Get[api.Status](ctx, n.API(), api.PathStatus)
}

// Init initializes a new cluster on the node.
func (n *Node) Init() {
	n.c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, n.API(), api.PathInit, api.Init{Cluster: n.c.Name}); err != nil {
		n.c.t.Fatalf("init on %s: %v", n.Name, err)
	}
	n.own()
}

// Join adds the node to the cluster that via belongs to.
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
	if _, err := api.Post[api.Done](ctx, n.API(), api.PathJoin,
		api.Join{Token: tok.Secret, Address: via.IP + ":7420"}); err != nil {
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

// Found initializes the cluster on the first node and joins all other nodes concurrently.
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

// OpenTarget creates a target that every initiator may use, and returns its IQN.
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

// OutcomeUnknown reports whether a request that has failed with err should be repeated, because a
// busy machine can cause that error.
func OutcomeUnknown(err error) bool {
	switch api.AsError(err).Code {
	case api.CodeTimeout, api.CodeNoQuorum, api.CodeUnreachable, api.CodeNotFound:
		return true
	}
	return false
}

// CreateLUN creates a LUN through the leader. It repeats the request if the leader changes, and
// while a leader of an earlier release refuses it. Such a leader counts a node as offline as soon
// as one lease renewal is late, which happens on a busy machine.
func (c *Cluster) CreateLUN(q api.LUNCreate) (l api.LUN) {
	c.t.Helper()
	q.RequestID = "lun-" + q.Volume
	c.Wait("the LUN of volume "+q.Volume+" is created", 3*time.Minute, func() (bool, string) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		leader := c.Leader()
		var err error
		if l, err = api.Post[api.LUN](ctx, leader.API(), api.PathLUNs, q); err == nil {
			return true, ""
		}
		refusedByOld := api.AsError(err).Code == api.CodeRefused && leader.Programs != ""
		if !refusedByOld && !OutcomeUnknown(err) {
			c.t.Fatal(err)
		}
		return false, err.Error()
	})
	return l
}

// Worker returns the process that is recorded in the worker's PID file.
func (n *Node) Worker(k ipc.Kind) (ipc.Proc, error) {
	return ipc.ReadPID(ipc.PIDFile(n.Run, string(k)))
}

// Report queries a worker directly, without going through the control process.
func (n *Node) Report(k ipc.Kind) (ipc.Report, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return ipc.Status(ctx, ipc.Socket(n.Run, k))
}

// CPU returns the processor time that the node's processes have used so far.
func (n *Node) CPU() time.Duration {
	n.c.t.Helper()
	pids := []int{n.Proc().PID()}
	for _, p := range n.workers() {
		pids = append(pids, p.PID)
	}
	return testproc.CPU(n.c.t, pids...)
}

// KillControl sends SIGKILL to the control process only and waits for it to exit.
func (n *Node) KillControl() {
	n.c.t.Helper()
	n.own()
	if err := n.proc.Signal(syscall.SIGKILL); err != nil {
		n.c.t.Fatalf("kill control of %s: %v", n.Name, err)
	}
	<-n.proc.Done()
	n.proc = nil
}

// workers returns the node's running workers.
func (n *Node) workers() (ps []ipc.Proc) {
	for _, k := range []ipc.Kind{ipc.Storage, ipc.Locks, ipc.Services} {
		if p, err := n.Worker(k); err == nil && p.Alive() {
			ps = append(ps, p)
		}
	}
	return ps
}

// Signal sends sig to all of the node's processes. It signals the control process first, because
// that process would otherwise restart its workers.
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

// Kill sends SIGKILL to all of the node's processes at once and waits for them to exit.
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

// PowerCut simulates a power loss. It kills the node, and the next Start uses a new boot ID.
func (n *Node) PowerCut() {
	n.c.t.Helper()
	n.Kill()
	n.boot = uuid.NewString()
}

// Shutdown simulates a planned shutdown of the machine. It is like PowerCut, but stops clusterd
// gracefully.
func (n *Node) Shutdown() {
	n.c.t.Helper()
	n.Stop()
	n.boot = uuid.NewString()
}

// Move changes the address of a stopped node.
func (n *Node) Move(ip string) {
	n.c.t.Helper()
	n.IP = ip
	n.WriteConfig("")
}

// Spare returns an address in the cluster's network that no node has used.
func (c *Cluster) Spare() string {
	c.spares++
	return c.ips[len(c.ips)-c.spares]
}

// Clone prepares a machine with its own address and a copy of the node's current disk. Start boots
// it.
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

// Replacement prepares a machine with the node's name, an empty disk and its own address.
func (n *Node) Replacement() *Node {
	n.c.t.Helper()
	x := n.c.Add(fmt.Sprintf("%s-%d", n.Name, len(n.c.Nodes)+1))
	x.Name, x.Env = n.Name, n.Env
	x.WriteConfig("")
	return x
}

// Scrap removes n and its disk. n must be stopped and must be the most recently added node.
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

// Stop performs a planned stop. It sends SIGTERM, which makes all of the node's processes exit.
func (n *Node) Stop() { n.end(syscall.SIGTERM) }

// Replace stops only the control process, as an upgrade does. Start runs its successor.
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

// Gone waits for the control process to exit on its own, so that Start can be called again.
func (n *Node) Gone() {
	<-n.proc.Done()
	n.proc = nil
}

// Running reports whether the control process is running.
func (n *Node) Running() bool { return n.proc != nil }

// Logs returns everything that the control process and the workers have logged, across all starts.
func (n *Node) Logs() string {
	var b strings.Builder
	fs, _ := filepath.Glob(filepath.Join(n.Dir, "*.log"))
	for _, f := range fs {
		t, _ := os.ReadFile(f)
		b.Write(t)
	}
	return b.String()
}

// HasLoggedSecret reports whether the logs contain a secret. The tutorials' secrets are short numbers,
// so it ignores a match that is part of a longer number, such as the fraction of a timestamp.
func (n *Node) HasLoggedSecret(secret string) bool {
	return regexp.MustCompile(`[^0-9.]` + regexp.QuoteMeta(secret) + `[^0-9]`).MatchString(n.Logs())
}

// JSON formats a document for a failure message.
func JSON(v any) string {
	b, _ := json.MarshalIndent(v, "", " ")
	return string(b)
}

// Quorum returns the node's view of the quorum, including the leader.
func (n *Node) Quorum() (api.Quorum, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return api.Get[api.Quorum](ctx, n.API(), api.PathQuorum)
}

// UseData replaces the node's data directory with from, as restoring a backup would.
func (n *Node) UseData(from string) {
	n.c.t.Helper()
	data := filepath.Join(n.Dir, "data")
	if err := os.Rename(data, data+".aside"); err != nil {
		n.c.t.Fatal(err)
	}
	if err := os.Rename(from, data); err != nil {
		n.c.t.Fatal(err)
	}
	// Keep the current volume replicas. They are not part of the control process's restored state.
	if err := os.RemoveAll(filepath.Join(data, "volumes")); err != nil {
		n.c.t.Fatal(err)
	}
	if err := os.Rename(filepath.Join(data+".aside", "volumes"), filepath.Join(data, "volumes")); err != nil {
		n.c.t.Fatal(err)
	}
}
