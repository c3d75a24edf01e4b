package libiscsi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/atomic"
	"github.com/blockhouse-san/blockhouse/block/crypt"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/target"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const iqn = "iqn.2026-01.net.blockhouse:conformance"

// unit describes the setup of the logical unit and its target.
type unit struct {
	log       *zap.Logger // receives the log of the target; may be nil
	blockSize int
	size      int64
	paths     int // number of portals; 0 means 1
	encrypted bool
	cache     file.Cache
	wrap      func(block.Device) block.Device
	lun       func(*target.LUN)
	target    func(*target.Target)
	login     string // URL part before the host
	options   string // URL part after the LUN
}

// store creates a backing file with an atomic-write journal and, if requested, encryption.
func (u *unit) store(t *testing.T, log *zap.Logger) block.Device {
	t.Helper()
	dir := t.TempDir()
	create := func(name string, size int64) block.Device {
		f, err := file.Create(filepath.Join(dir, name), size, file.Options{BlockSize: u.blockSize, Cache: u.cache, Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	a, err := atomic.Open(t.Context(), create("lun", u.size), create("lun.atomic", atomic.JournalSize), [16]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	if !u.encrypted {
		return a
	}
	keys := crypt.KeyFile(filepath.Join(dir, "lun.key"))
	if err := keys.Create(); err != nil {
		t.Fatal(err)
	}
	c, err := crypt.Open(a, keys)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// serve starts a target of one logical unit, LUN 1, and returns its URLs.
func serve(t *testing.T, u unit) *Runner {
	t.Helper()
	if u.blockSize == 0 {
		u.blockSize = 512
	}
	if u.size == 0 {
		u.size = 1 << 30
	}
	log := cmp.Or(u.log, zap.NewNop())
	if u.log == nil && os.Getenv("LIBISCSI_LOG") != "" {
		log = zaptest.NewLogger(t)
	}
	dev := u.store(t, log)
	if u.wrap != nil {
		dev = u.wrap(dev)
	}
	// Disable pings, because the suite does not reply while it sleeps, which can take a minute.
	srv, err := target.New(target.Options{Logger: log, NopInterval: -1})
	if err != nil {
		t.Fatal(err)
	}
	portals := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}
	if u.paths == 2 {
		portals = append(portals, netip.MustParseAddrPort("127.0.0.2:0"))
	}
	l := target.LUN{Number: 1, Volume: "conformance", Generation: 1, Device: dev,
		Identity: target.Identity{Product: "c0nf0rm1 suite", Serial: "0123456789abcdef", UUID: [16]byte{1, 2, 3, 4}}}
	if u.lun != nil {
		u.lun(&l)
	}
	tgt := target.Target{IQN: iqn, TPGT: 1, RelPort: 1, Portals: portals, ACL: target.ACL{Open: true}, LUNs: []target.LUN{l}}
	if u.target != nil {
		u.target(&tgt)
	}
	if err := srv.Apply(target.Config{Targets: []target.Target{tgt}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(srv.Close(), dev.Close()); err != nil {
			t.Error(err)
		}
	})
	var urls []string
	for _, p := range portals {
		addr, ok := srv.Addr(p)
		if !ok {
			t.Fatalf("portal %s is not open", p)
		}
		urls = append(urls, fmt.Sprintf("iscsi://%s%s/%s/1%s", u.login, addr, iqn, u.options))
	}
	return &Runner{URL: urls[0], URL2: strings.Join(urls[1:], ""), Limit: 3 * time.Minute}
}

// variant is a logical unit configuration and the tests for which it matters. Every test runs on at
// least one variant.
type variant struct {
	name     string
	unit     unit
	families []string // nil means all families that no earlier variant ran in full
	only     []string // additional tests, by name
	not      []string // tests that prove nothing on this variant
	runners  int      // number of targets that share the tests; 0 means 1
}

// elsewhere lists the families that need a special logical unit. The plain unit would only skip
// them.
var elsewhere = []string{"PreventAllow", "StartStopUnit", "NoMedia", "ReadOnly", "MultipathIO", "Sanitize"}

var variants = []variant{
	{name: "removable", unit: unit{lun: func(l *target.LUN) { l.Removable = true }}, families: elsewhere[:3]},
	{name: "read-only", unit: unit{lun: func(l *target.LUN) { l.ReadOnly = true }}, families: []string{"ReadOnly"}},
	{name: "two portals", unit: unit{paths: 2}, families: []string{"MultipathIO"}},
	{name: "encrypted", unit: unit{size: 16 << 20, encrypted: true}, families: []string{"Sanitize", "WriteAtomic16"},
		not: []string{"SCSI.Sanitize.Reset"}}, // TestSanitizeReset
	{name: "4096-byte blocks", unit: unit{blockSize: 4096}, families: []string{"GetLBAStatus", "Read16", "Write16",
		"Unmap", "WriteSame16"}},
	{name: "header digest", unit: unit{options: "?header_digest=crc32c", target: func(t *target.Target) {
		t.Want = target.DefaultWant()
		t.Want.HeaderDigests = []string{"CRC32C"} // logins without a digest fail
	}}, families: []string{"iSCSIResiduals", "iSCSIcmdsn", "iSCSIdatasn"},
		only: []string{"SCSI.Read10.Simple", "SCSI.Write10.Simple"}},
	{name: "CHAP", unit: unit{login: "ed%sixteenlettersXY@", target: func(t *target.Target) {
		t.Auth.Accounts = []target.Account{{Name: "ed", Secret: []byte("sixteenlettersXY")}}
	}}, families: []string{"Mandatory", "TestUnitReady"}, only: []string{"SCSI.Read10.Simple", "SCSI.Write10.Simple",
		"SCSI.Reserve6.2Initiators"}},
	// Use the page cache, so that a busy disk does not slow the tests down. The other variants use
	// direct I/O.
	{name: "plain", unit: unit{cache: file.Buffered}, runners: 3,
		not: []string{UnmapSingle}},
}

func (v *variant) tests(all []string) (out []string) {
	for _, name := range all {
		family := strings.Split(name, ".")[1]
		takes := slices.Contains(v.families, family) || v.families == nil && !slices.Contains(elsewhere, family)
		if (takes || slices.Contains(v.only, name)) && !slices.Contains(v.not, name) {
			out = append(out, name)
		}
	}
	return out
}

// processes is the number of tests that run concurrently. They spend most of their time waiting.
const processes = 4

// runAll runs the tests of vs, each in a process of its own, and returns the
// results by variant.
func runAll(t *testing.T, all []string, vs []variant, serve func(unit) *Runner) [][]Result {
	t.Helper()
	out := make([][]Result, len(vs))
	sem := make(chan struct{}, processes)
	var wg sync.WaitGroup
	for i := range vs {
		v := &vs[i]
		tests := v.tests(all)
		out[i] = make([]Result, len(tests))
		next := make(chan int, len(tests))
		for k := range tests {
			next <- k
		}
		close(next)
		for range max(v.runners, 1) {
			r := serve(v.unit)
			wg.Add(1)
			go func() {
				defer wg.Done()
				for k := range next {
					sem <- struct{}{}
					out[i][k] = r.Run(t.Context(), tests[k])
					<-sem
				}
			}()
		}
	}
	wg.Wait()
	return out
}

// TestList runs all tests over the variants. Every test except KnownBad must pass, and a test that
// one variant skips must pass on another.
func TestList(t *testing.T) {
	t.Parallel()
	testproc.Need(t, Program)
	all, err := List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 200 {
		t.Fatalf("%s lists %d tests only", Program, len(all))
	}
	rs := runAll(t, all, variants, func(u unit) *Runner { return serve(t, u) })
	rs = append(rs, []Result{sanitizeReset(t)})
	var flat []Result
	for i, vr := range rs {
		name := "held store"
		if i < len(variants) {
			name = variants[i].name
		}
		_, _, n := Families(vr)
		t.Logf("%-16s %3d pass %d fail %d skip", name, n.Pass, n.Fail, n.Skip)
		for _, r := range vr {
			if r.Verdict != Pass && r.Verdict != Skip && r.Test != KnownBad {
				t.Errorf("%s on %s: %s: %s\n%s", r.Test, name, r.Verdict, r.Why, r.Log)
			}
			if r.Took > 5*time.Second {
				t.Logf("slow: %s on %s: %s", r.Test, name, r.Took.Round(100*time.Millisecond))
			}
		}
		flat = append(flat, vr...)
	}
	best := Best(flat)
	passed := 0
	for _, r := range best {
		switch {
		case r.Verdict == Pass:
			passed++
			if r.Test == KnownBad {
				t.Errorf("%s passes now: it is no longer a known fault of the test", r.Test)
			}
		case r.Verdict == Skip:
			t.Errorf("%s is skipped on every variant: %s", r.Test, r.Why)
		}
	}
	ran := map[string]bool{}
	for _, r := range best {
		ran[r.Test] = true
	}
	for _, name := range all {
		if !ran[name] {
			t.Errorf("%s ran on no variant", name)
		}
	}
	t.Logf("%d of %d tests pass", passed, len(all))
	checkTable(t, all, best)
}

// sanitizeReset runs Sanitize.Reset. That test needs a SANITIZE that lasts through resets and a
// reconnect. The SANITIZE must then be complete at the next poll, or the test sleeps for a minute.
// To arrange this, the backing store holds back the writes and a link holds back the polls.
func sanitizeReset(t *testing.T) Result {
	t.Helper()
	hold := make(chan struct{})
	flushed := make(chan struct{})
	r := serve(t, unit{size: 4 << 20, wrap: func(d block.Device) block.Device {
		return &flushes{Device: fault.New(d, fault.Rule{Ops: fault.Write, Hold: hold}), done: flushed}
	}})
	l := newLink(t, r, hold, flushed)
	r.URL = l.url
	return r.Run(t.Context(), "SCSI.Sanitize.Reset")
}

// flushes signals the completion of the first flush, which ends an overwrite pass.
type flushes struct {
	block.Device
	once sync.Once
	done chan struct{}
}

func (f *flushes) Flush(ctx context.Context) error {
	err := f.Device.Flush(ctx)
	f.once.Do(func() { close(f.done) })
	return err
}

// TestHarnessFails checks that the harness reports FAIL for a faulty target. A suite that cannot
// fail proves nothing.
func TestHarnessFails(t *testing.T) {
	t.Parallel()
	testproc.Need(t, Program)
	r := serve(t, unit{wrap: func(d block.Device) block.Device {
		return fault.New(d, fault.Rule{Ops: fault.Read, Corrupt: true})
	}})
	// A test that reads back what it wrote.
	res := r.Run(t.Context(), "iSCSI.iSCSIResiduals.Write10Residuals")
	if res.Verdict != Fail {
		t.Errorf("wrong data were judged %s (%s)\n%s", res.Verdict, res.Why, res.Log)
	}
	// The backing store fails every read.
	r = serve(t, unit{wrap: func(d block.Device) block.Device {
		return fault.New(d, fault.Rule{Ops: fault.Read, Err: block.ErrMedium})
	}})
	if res := r.Run(t.Context(), "SCSI.Read10.Simple"); res.Verdict != Fail {
		t.Errorf("medium errors were judged %s (%s)\n%s", res.Verdict, res.Why, res.Log)
	}
	// A feature that the unit is missing must give a skip, not a pass. This unit has no journal and
	// no key.
	for _, test := range []string{"SCSI.WriteAtomic16.Simple", "SCSI.Sanitize.CryptoErase"} {
		if res := r.Run(t.Context(), test); res.Verdict != Skip {
			t.Errorf("%s without it was judged %s (%s)", test, res.Verdict, res.Why)
		}
	}
	// No target at all.
	r = &Runner{URL: "iscsi://127.0.0.1:1/" + iqn + "/1"}
	if res := r.Run(t.Context(), "SCSI.Read10.Simple"); res.Verdict == Pass || res.Verdict == Skip {
		t.Errorf("no target was judged %s\n%s", res.Verdict, res.Log)
	}
}

// TestBest checks that neither a skip nor a pass hides a failure.
func TestBest(t *testing.T) {
	t.Parallel()
	r := func(n string, v Verdict) Result { return Result{Test: "S." + n + ".x", Verdict: v} }
	got := Best([]Result{r("a", Skip), r("a", Pass), r("b", Pass), r("b", Fail), r("c", Hang), r("c", Pass), r("d", Skip)})
	want := []Verdict{Pass, Fail, Hang, Skip}
	for i, g := range got {
		if g.Verdict != want[i] {
			t.Errorf("%s: %s, want %s", g.Test, g.Verdict, want[i])
		}
	}
	if _, c, n := Families(got); n != (Count{1, 2, 1}) || c["a"].Pass != 1 {
		t.Error(n, c)
	}
}

func TestJudge(t *testing.T) {
	row := func(n string) string {
		return "Run Summary:    Type  Total    Ran Passed Failed Inactive\n              suites      1      1    " +
			"n/a      0        0\n               tests " + n + "\n"
	}
	for _, x := range []struct {
		log  string
		err  error
		want Verdict
	}{
		{row("     1      1      1      0        0"), nil, Pass},
		{"    [SKIPPED] no\n" + row("     1      1      1      0        0"), nil, Skip},
		{"[FAILED] x\n" + row("     1      1      0      1        0"), nil, Fail},
		{"[SKIPPED] y\n[FAILED] x\n" + row("     1      1      0      1        0"), nil, Fail},
		{row("     1      0      0      0        0"), nil, NoRun},
		{"connect failed\n", nil, NoRun},
		{"", nil, NoRun},
		{row("     1      1      1      0        0"), errors.New("exec: not found"), NoRun},
	} {
		if v, why := Judge(x.log, x.err); v != x.want {
			t.Errorf("%q: %s (%s), want %s", x.log, v, why, x.want)
		}
	}
	if err := exec.Command("sh", "-c", "kill -SEGV $$").Run(); err != nil {
		if v, _ := Judge(row("     1      1      1      0        0"), err); v != Crash {
			t.Errorf("a crash was judged %s", v)
		}
	}
}
