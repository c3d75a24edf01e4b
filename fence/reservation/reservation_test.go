package reservation

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const iqn = "iqn.2026-01.org.example:disks"

// serve starts a target with two disks and returns their URLs.
func serve(t *testing.T) (portal string, urls []string) {
	t.Helper()
	s, err := target.New(target.Options{})
	if err != nil {
		t.Fatal(err)
	}
	any := netip.MustParseAddrPort("127.0.0.1:0")
	x := target.Target{IQN: iqn, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{any}, ACL: target.ACL{Open: true}}
	for i := range 2 {
		dev, err := mem.New(1<<20, 512)
		if err != nil {
			t.Fatal(err)
		}
		x.LUNs = append(x.LUNs, target.LUN{Number: scsi.LUN(i), Volume: fmt.Sprint(i), Generation: 1, Device: dev,
			Identity: target.Identity{Product: "test", Serial: fmt.Sprint(i)}})
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := s.Apply(target.Config{Targets: []target.Target{x}}); err != nil {
		t.Fatal(err)
	}
	at, _ := s.Addr(any)
	for i := range 2 {
		urls = append(urls, fmt.Sprintf("iscsi://%s/%s/%d", at, iqn, i))
	}
	return at.String(), urls
}

func initiatorName(node string) string { return "iqn.2026-01.org.example:node." + node }

// node returns a runner with the agent of one node.
func node(t *testing.T, name string) *agent.Runner {
	t.Helper()
	a, err := New(Config{Cluster: "demo", Node: name, Initiator: initiatorName(name)})
	if err != nil {
		t.Fatal(err)
	}
	return agent.New(agent.Config{Node: name, Dirs: []string{t.TempDir()}, Builtin: map[string]agent.Builtin{Name: a}})
}

func run(t *testing.T, r *agent.Runner, act agent.Action, target string, devices ...string) agent.Result {
	t.Helper()
	res, err := r.Run(t.Context(), agent.Request{Agent: Name, Action: act, Target: target, Timeout: time.Minute,
		Params: map[string]string{"devices": strings.Join(devices, ",")}})
	if err != nil {
		t.Fatal(err)
	}
	return res
}

func ok(t *testing.T, res agent.Result) {
	t.Helper()
	if !res.OK() {
		t.Fatalf("%+v", res)
	}
}

// failed checks that res is a failure whose reason contains why.
func failed(t *testing.T, res agent.Result, why string) {
	t.Helper()
	if res.OK() || res.ExitCode != 1 || !strings.Contains(res.Why, why) {
		t.Fatalf("%+v, want %q", res, why)
	}
}

// TestKey checks the formula of fence_scsi with key_value=hash. md5("demo") begins with fe01, and
// md5("n1") with c825. The scenario in test/lab compares the result with the key of the real
// fence_scsi.
func TestKey(t *testing.T) {
	t.Parallel()
	if k := Key("demo", "n1"); k != 0xfe01c825 {
		t.Errorf("%#x", k)
	}
}

// TestFenceAndUnfence unfences two nodes and then fences one. The fenced node's writes are rejected
// while the other node keeps writing. After unfencing, the first node can write again.
func TestFenceAndUnfence(t *testing.T) {
	t.Parallel()
	portal, disks := serve(t)
	n1, n2 := node(t, "n1"), node(t, "n2")
	write := func(name string) error {
		s, err := initiator.Login(t.Context(), portal, iqn, initiator.Config{InitiatorName: initiatorName(name)})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		var errs []error
		for lun := range 2 {
			d, err := s.OpenLUN(t.Context(), scsi.LUN(lun))
			if err != nil {
				t.Fatal(err)
			}
			errs = append(errs, d.WriteAt(t.Context(), make([]byte, 512), 0, 0))
		}
		if (errs[0] == nil) != (errs[1] == nil) {
			t.Errorf("%s: the disks differ: %v", name, errs)
		}
		return errors.Join(errs...)
	}
	may := func(name string, want bool) {
		t.Helper()
		if err := write(name); (err == nil) != want || err != nil && !errors.Is(err, initiator.ErrReservation) {
			t.Errorf("%s writes: %v, want %v", name, err, want)
		}
	}
	failed(t, run(t, n1, agent.Off, "n2", disks...), "never unfenced")
	ok(t, run(t, n1, agent.On, "n1", disks...))
	may("n1", true)
	may("n2", false)
	ok(t, run(t, n2, agent.On, "n2", disks...))
	may("n1", true)
	may("n2", true)
	if res := run(t, n1, agent.Status, "n2", disks...); !res.OK() || res.Power != agent.PowerOn {
		t.Errorf("%+v", res)
	}
	ok(t, run(t, n1, agent.Monitor, "n2", disks...))

	ok(t, run(t, n1, agent.Off, "n2", disks...))
	may("n1", true)
	may("n2", false)
	ok(t, run(t, n1, agent.Off, "n2", disks...)) // repeated, as after a lost response
	if res := run(t, n1, agent.Status, "n2", disks...); !res.OK() || res.Power != agent.PowerOff {
		t.Errorf("%+v", res)
	}
	// A fenced node cannot fence, so one of two nodes that fence each other survives.
	failed(t, run(t, n2, agent.Off, "n1", disks...), "has been fenced")
	may("n1", true)

	ok(t, run(t, n2, agent.On, "n2", disks...))
	may("n1", true)
	may("n2", true)
	// When the holder of the reservation is fenced, the other node takes the reservation over.
	ok(t, run(t, n2, agent.Off, "n1", disks...))
	may("n1", false)
	may("n2", true)
	// One unreachable disk fails the action, but the key is still removed from the other disk.
	ok(t, run(t, n1, agent.On, "n1", disks...))
	gone := strings.Replace(disks[0], portal, "127.0.0.1:1", 1)
	failed(t, run(t, n2, agent.Off, "n1", gone, disks[1]), "127.0.0.1:1")
	if res := run(t, n2, agent.Status, "n1", disks[1]); res.Power != agent.PowerOff {
		t.Errorf("%+v", res)
	}
}

// A node can still fence if its nexus has changed since it was unfenced (a new ISID after a login).
// Its key is registered, although not for that nexus.
func TestAnotherNexus(t *testing.T) {
	t.Parallel()
	portal, disks := serve(t)
	n1, n2 := node(t, "n1"), node(t, "n2")
	ok(t, run(t, n2, agent.On, "n2", disks[0]))
	ok(t, run(t, n1, agent.On, "n1", disks[0]))
	s, err := initiator.Login(t.Context(), portal, iqn, initiator.Config{InitiatorName: initiatorName("n1"), Path: nexus})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(reserveOut(t.Context(), session{s, 0}, scsi.SARegister, 0, &scsi.PROut{Key: Key("demo", "n1")}),
		s.Close()); err != nil {
		t.Fatal(err)
	}
	ok(t, run(t, n1, agent.Off, "n2", disks[0]))
	if res := run(t, n1, agent.Status, "n2", disks[0]); res.Power != agent.PowerOff {
		t.Errorf("%+v", res)
	}
}

// Removing a key does not prevent writes to a disk that has no reservation.
func TestNothingReserved(t *testing.T) {
	t.Parallel()
	portal, disks := serve(t)
	n1 := node(t, "n1")
	ok(t, run(t, n1, agent.On, "n1", disks[0]))
	prOut := func(sa int, typ scsi.PRType) {
		t.Helper()
		s, err := initiator.Login(t.Context(), portal, iqn, initiator.Config{InitiatorName: initiatorName("n1"), Path: nexus})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if err := reserveOut(t.Context(), session{s, 0}, sa, typ, &scsi.PROut{Key: Key("demo", "n1")}); err != nil {
			t.Fatal(err)
		}
	}
	prOut(scsi.SARelease, scsi.PRWriteExclusiveRegOnly)
	failed(t, run(t, n1, agent.Off, "n2", disks[0]), "has no reservation")
	// A foreign reservation that excludes this node is not mistaken for ours.
	prOut(scsi.SAReserve, scsi.PRWriteExclusive)
	failed(t, run(t, node(t, "n2"), agent.On, "n2", disks[0]), "another initiator holds a reservation")
}

func TestValidate(t *testing.T) {
	t.Parallel()
	r := node(t, "n1")
	ok(t, run(t, r, agent.ValidateAll, "n1", "/dev/sda", "iscsi://127.0.0.1/"+iqn+"/1"))
	for dev, why := range map[string]string{"sda": "invalid device", "iscsi://u%p@127.0.0.1/" + iqn +
		"/1": "visible to all users", "iscsi://x": "missing target name", "": "at least one disk"} {
		failed(t, run(t, r, agent.ValidateAll, "n1", dev), why)
	}
	// Test a device without persistent reservations, and a missing device.
	failed(t, run(t, r, agent.On, "n1", "/dev/null"), "SG_IO")
	failed(t, run(t, r, agent.On, "n1", "/dev/there-is-none"), "no such file")
}

// The paths of a dm-multipath device are found, even beneath another map.
func TestPathsOfAMap(t *testing.T) {
	t.Parallel()
	sys := t.TempDir()
	for _, d := range []string{"dm-1/slaves/dm-0", "dm-0/slaves/sda", "dm-0/slaves/sdb", "dm-2/slaves"} {
		if err := os.MkdirAll(filepath.Join(sys, d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for dev, want := range map[string][]string{"sdc": {"sdc"}, "dm-0": {"sda", "sdb"}, "dm-1": {"sda", "sdb"}, "dm-2": nil} {
		if got, err := underlyingDisks(sys, dev); !slices.Equal(got, want) || (err != nil) != (want == nil) {
			t.Errorf("%s: %v, %v", dev, got, err)
		}
	}
}
