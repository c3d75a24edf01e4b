package replica

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io/fs"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// patience limits each wait for a condition.
const patience = time.Minute

// lab simulates a volume record and storage workers in one process. The replicas communicate over
// TLS on the loopback interface.
type lab struct {
	t     testing.TB
	dir   string
	log   *zap.Logger
	ca    *x509.Certificate
	key   *ecdsa.PrivateKey
	opts  func(*Options)
	clock env.Clock
	mk    func(node string) block.Device // nil: a file

	mu    sync.Mutex
	cfg   Config
	cut   bool // the control process does not respond
	alive map[string]string
	nodes map[string]*labNode
	addrs map[string]string
}

type labNode struct {
	l     *lab
	name  string
	inc   string
	mesh  *Mesh
	v     *Volume
	store *fault.Device
}

func newLab(t testing.TB, size int64, nodes ...string) *lab {
	log := zap.NewNop()
	if x, ok := t.(*testing.T); ok {
		log = zaptest.NewLogger(x, zaptest.Level(zap.InfoLevel))
	}
	l := &lab{t: t, log: log, alive: map[string]string{}, nodes: map[string]*labNode{}, addrs: map[string]string{}}
	if _, bench := t.(*testing.B); bench {
		l.dir, l.clock = t.TempDir(), env.Real{}
	} else {
		l.dir, l.clock = memoryDir(t), newAwakeClock(t)
	}
	l.cfg = Config{UUID: uuid.NewString(), Size: size, BlockSize: 512, Epoch: 1, Primary: nodes[0],
		ISR: slices.Clone(nodes), Lineage: uuid.NewString()}
	l.key, _ = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	l.ca = l.sign("ca", &l.key.PublicKey, true)
	t.Cleanup(func() {
		for _, n := range l.nodes {
			n.stop()
		}
	})
	return l
}

// memoryDir returns a temporary directory in memory if there is enough space, or else on disk.
// An fsync on a busy disk can take longer than a replica has to acknowledge a write.
func memoryDir(t testing.TB) string {
	var st unix.Statfs_t
	if err := unix.Statfs("/dev/shm", &st); err != nil || st.Bavail*uint64(st.Bsize) < 1<<30 {
		return t.TempDir()
	}
	dir, err := testreaper.MkdirTemp("/dev/shm", "replica")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// awakeClock is the system clock minus the time during which this process was stalled. A stall
// therefore expires no lease or timeout, but a fault that a test injects does.
type awakeClock struct {
	env.Real
	span atomic.Pointer[awakeSpan]
}

// awakeSpan lets the clock run until the real time until, lagging the real clock by skipped.
type awakeSpan struct {
	until   env.Boot
	skipped time.Duration
}

func newAwakeClock(t testing.TB) *awakeClock {
	const step = 100 * time.Millisecond // the most that one stall counts for
	c := &awakeClock{}
	c.span.Store(&awakeSpan{until: c.Real.Now().Add(step)})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for c.Real.Sleep(ctx, step/4) == nil {
			s, now := c.span.Load(), c.Real.Now()
			c.span.Store(&awakeSpan{now.Add(step), s.skipped + max(0, now.Sub(s.until))})
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return c
}

func (c *awakeClock) Now() env.Boot {
	s := c.span.Load()
	return min(c.Real.Now(), s.until).Add(-s.skipped)
}

func (c *awakeClock) Sleep(ctx context.Context, d time.Duration) error {
	for end := c.Now().Add(d); ; d = max(end.Sub(c.Now()), time.Millisecond) {
		if err := c.Real.Sleep(ctx, d); err != nil || c.Now() >= end {
			return err
		}
	}
}

func (l *lab) sign(name string, pub *ecdsa.PublicKey, ca bool) *x509.Certificate {
	c := &x509.Certificate{SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: ca, BasicConstraintsValid: true, DNSNames: []string{name},
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign}
	parent := l.ca
	if ca {
		parent = c
	}
	b, err := x509.CreateCertificate(rand.Reader, c, parent, pub, l.key)
	if err != nil {
		l.t.Fatal(err)
	}
	c, err = x509.ParseCertificate(b)
	if err != nil {
		l.t.Fatal(err)
	}
	return c
}

// start starts a worker process of a node.
func (l *lab) start(name string, isNew bool) *labNode {
	l.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		l.t.Fatal(err)
	}
	cert := tls.Certificate{Certificate: [][]byte{l.sign(name, &key.PublicKey, false).Raw}, PrivateKey: key}
	pool := x509.NewCertPool()
	pool.AddCert(l.ca)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		l.t.Fatal(err)
	}
	n := &labNode{l: l, name: name, inc: name + "-" + uuid.NewString()[:8]}
	log := l.log.Named(name)
	n.mesh = NewMesh(MeshOptions{Cluster: "c", Node: name, Incarnation: n.inc, Listen: ln, Log: log,
		Server: &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert},
			ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pool},
		Client: func(node string) *tls.Config {
			return &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, RootCAs: pool,
				ServerName: node}
		},
		Peer: func(s tls.ConnectionState) (string, error) { return s.PeerCertificates[0].Subject.CommonName, nil },
		Addr: func(node string) (string, bool) {
			l.mu.Lock()
			defer l.mu.Unlock()
			a, ok := l.addrs[node]
			return a, ok
		}})
	l.mu.Lock()
	l.addrs[name] = ln.Addr().String()
	l.alive = cloneWith(l.alive, name, n.inc)
	cfg := l.cfg.Clone()
	l.mu.Unlock()

	var inner block.Device
	if l.mk != nil {
		inner = l.mk(name)
	} else {
		path := filepath.Join(l.dir, name+".img")
		var f *file.File
		f, err = file.Open(path, file.Options{BlockSize: 512, Cache: file.Buffered})
		if errors.Is(err, fs.ErrNotExist) {
			f, err = file.Create(path, cfg.Size, file.Options{BlockSize: 512, Cache: file.Buffered})
		}
		if err != nil {
			l.t.Fatal(err)
		}
		inner = f
	}
	n.store = fault.New(inner)
	o := Options{Node: name, Incarnation: n.inc, Boot: "boot", Config: cfg, New: isNew && cfg.InSync(name), Store: n.store,
		Path: filepath.Join(l.dir, name+".rep"), Mesh: n.mesh, Log: log, Clock: l.clock, ConfirmReads: true,
		CAS: l.cas, Read: func(ctx context.Context) error { return l.read(n) }}
	if l.opts != nil {
		l.opts(&o)
	}
	if n.v, err = Open(context.Background(), o); err != nil {
		l.t.Fatal(err)
	}
	l.mu.Lock()
	l.nodes[name] = n
	l.mu.Unlock()
	l.publish()
	return n
}

func cloneWith(m map[string]string, k, v string) map[string]string {
	out := map[string]string{k: v}
	for a, b := range m {
		if a != k {
			out[a] = b
		}
	}
	return out
}

// record returns a copy of the record, which a running replica can replace at any time.
func (l *lab) record() Config {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cfg.Clone()
}

// publish sends the record to all replicas.
func (l *lab) publish() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.nodes {
		n.v.Configure(l.cfg.Clone())
		n.v.Attest(l.alive)
	}
}

func (l *lab) cas(_ context.Context, c core.CAS) error {
	l.mu.Lock()
	if l.cut {
		l.mu.Unlock()
		return errors.New("no leader")
	}
	if c.Epoch != l.cfg.Epoch {
		l.mu.Unlock()
		return ErrConflict
	}
	l.cfg = c.Config.Clone()
	l.mu.Unlock()
	l.publish()
	return nil
}

func (l *lab) read(n *labNode) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cut {
		return errors.New("no leader")
	}
	n.v.Configure(l.cfg.Clone())
	n.v.Attest(l.alive)
	return nil
}

// change changes the record on behalf of an operator.
func (l *lab) change(f func(*Config)) {
	l.mu.Lock()
	f(&l.cfg)
	l.cfg.Epoch++
	l.mu.Unlock()
	l.publish()
}

func (n *labNode) stop() { n.stopWith((*Volume).Close) }

func (n *labNode) stopWith(closeVolume func(*Volume) error) {
	l := n.l
	l.mu.Lock()
	if l.nodes[n.name] != n {
		l.mu.Unlock()
		return
	}
	delete(l.nodes, n.name)
	delete(l.addrs, n.name)
	l.mu.Unlock()
	if err := errors.Join(closeVolume(n.v), n.mesh.Close()); err != nil {
		l.t.Error(err)
	}
}

// died reports to the cluster that a node's worker is dead.
func (l *lab) died(name string) {
	l.mu.Lock()
	l.alive = cloneWith(l.alive, name, "")
	l.mu.Unlock()
	l.publish()
}

// serving waits until a node serves, and returns it.
func (l *lab) serving() *labNode {
	l.t.Helper()
	var is *labNode
	testwait.Until(l.t, "a replica serves", patience, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, n := range l.nodes {
			if n.v.State().Role == core.Serving {
				is = n
				return true
			}
		}
		return false
	})
	return is
}

// inSync waits until the record lists n replicas as in sync and the primary has seen that record.
func (l *lab) inSync(n int) {
	l.t.Helper()
	testwait.Until(l.t, "replicas in sync", patience, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		primary := l.nodes[l.cfg.Primary]
		return len(l.cfg.ISR) == n && (primary == nil || primary.v.State().Epoch >= l.cfg.Epoch)
	})
}

// same stops all nodes and compares their replicas.
func (l *lab) same(nodes ...string) {
	l.t.Helper()
	for _, n := range slices.Collect(func(yield func(*labNode) bool) {
		for _, n := range l.nodes {
			if !yield(n) {
				return
			}
		}
	}) {
		n.stop()
	}
	var first []byte
	for _, name := range nodes {
		f, err := file.Open(filepath.Join(l.dir, name+".img"), file.Options{BlockSize: 512, Cache: file.Buffered})
		if err != nil {
			l.t.Fatal(err)
		}
		b := make([]byte, f.Info().Size)
		err = errors.Join(f.ReadAt(context.Background(), b, 0), f.Close())
		if err != nil {
			l.t.Fatal(err)
		}
		if first == nil {
			first = b
		} else if !bytes.Equal(first, b) {
			at := 0
			for first[at] == b[at] {
				at++
			}
			l.t.Fatalf("the replicas of %s and %s differ at %d", nodes[0], name, at)
		}
	}
}
