package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// lvmHosts is a set of cluster hosts that share two disks, using Debian's lvm2 and the kernel's
// device-mapper. lvmlockd is not running.
type lvmHosts struct {
	t     *testing.T
	c     *cluster.Cluster
	br    *testnet.Bridge
	iqn   string
	hosts []*host
	begin time.Time
}

// newLVMHosts boots n hosts and attaches the disks to them.
func newLVMHosts(t *testing.T, n int, size int64, like Config, opts ...cluster.Option) *lvmHosts {
	t.Helper()
	testproc.Need(t, "lvm", "iscsid", "iscsiadm")
	l := New(t)
	v := &lvmHosts{t: t, br: l.Bridge("10.99.0.1/24"), begin: time.Now()}
	v.c = cluster.New(t, 1, append(opts, cluster.Within(l.Net.Hub(), v.br.IP()), slow("10s"))...).Up()
	like.Modules = append(like.Modules, "dm_mod")
	v.hosts = l.hosts(t, v.c, v.br, 1, n, like)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	lead := v.c.Leader()
	v.iqn = lead.OpenTarget(ctx, "disks")
	for i := 1; i <= 2; i++ {
		lun := api.LUNCreate{Target: v.iqn, Volume: fmt.Sprintf("data%d", i), Size: size, BlockSize: 512, Replicas: 1, LUN: i}
		if _, err := api.Post[api.LUN](ctx, lead.API(), api.PathLUNs, lun); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range v.hosts {
		v.attach(h)
	}
	v.step("%d hosts share two disks", n)
	return v
}

// attach logs a host in.
func (v *lvmHosts) attach(h *host) {
	v.t.Helper()
	h.Discover(v.br.IP())
	h.disk = strings.Join(h.Login(v.iqn, v.br.IP(), 2), " ")
	h.MustRun("echo 'activation { udev_sync=0 udev_rules=0 }' >/etc/lvm/lvmlocal.conf # there is no udev")
}

func (v *lvmHosts) step(format string, a ...any) {
	v.t.Logf("%6.1f s  %s", time.Since(v.begin).Seconds(), fmt.Sprintf(format, a...))
}

// refused fails the test unless the script fails and its output contains says.
func (v *lvmHosts) refused(h *host, says, script string) {
	v.t.Helper()
	if out, err := h.Run(script); err == nil || !strings.Contains(out, says) {
		v.t.Errorf("%s: $ %s\n%s%v", h.cfg.Name, script, out, err)
	}
}

// fenced reports whether a host has been fenced from the disks.
func (v *lvmHosts) fenced(h *host) bool {
	return (&sharedFS{t: v.t, c: v.c}).fenced(h.cfg.Name) > 0
}

// same fails the test if the two disks have different metadata, as seen from any of the given
// hosts.
func (v *lvmHosts) same(hosts ...*host) {
	v.t.Helper()
	for _, h := range hosts {
		h.MustRun("vgck vg0 2>&1 | tee /tmp/said; ! grep . /tmp/said")
		h.MustRun("cd /tmp; for d in " + h.disk + `; do
	pvck --dump metadata $d | sed 1,/---/d >${d##*/}
	grep -q seqno ${d##*/}
done
cmp $(basename -a ` + h.disk + ")")
	}
}

// TestLVMSharedGroup lets three kernels share a volume group. A host keeps an active volume until
// the host is fenced, and no metadata change is lost.
func TestLVMSharedGroup(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	life := 4*DefaultLifetime + time.Duration(testproc.Count(t, 0))*10*time.Second
	v := newLVMHosts(t, 3, 512<<20, Config{Lifetime: life})
	one, two, three := v.hosts[0], v.hosts[1], v.hosts[2]

	for _, h := range v.hosts {
		h.MustRun("clusteradm lvm enable")
	}
	one.MustRun("if pidof lvmlockd; then exit 1; fi\nvgcreate --shared -s 1M vg0 " + one.disk)
	for _, h := range v.hosts[1:] {
		h.MustRun("vgchange --lockstart vg0")
		out := h.MustRun("vgs --noheadings -o name,shared,pv_count vg0")
		if strings.Join(strings.Fields(out), " ") != "vg0 shared 2" {
			t.Errorf("%s sees %s", h.cfg.Name, out)
		}
	}
	one.MustRun("lvcreate -n data -L 16M vg0; echo kept | dd of=/dev/vg0/data bs=512 conv=sync oflag=direct status=none")
	v.step("a shared group is on all hosts")

	for _, how := range []string{"-aey", "-asy"} {
		v.refused(two, "LV locked by other host: vg0/data", "lvchange "+how+" vg0/data")
	}
	out := two.MustRun("test ! -e /dev/vg0/data; clusteradm lvm locks")
	if !strings.Contains(out, "data") || !strings.Contains(out, one.cfg.Name) {
		t.Errorf("the output does not name the holder of the volume:\n%s", out)
	}

	// lvm2 takes the lock, activates nothing because of volume_list, and exits 0.
	two.MustRun(`lvcreate -an -n failed -L 1M vg0; lvchange -aey --config 'activation/volume_list=["none"]' vg0/failed
test ! -e /dev/mapper/vg0-failed`)
	three.MustRun("until lvchange -aey vg0/failed; do sleep 0.2; done; lvremove -y vg0/failed")
	v.step("a failed activation has left no lock")

	v.changes(testproc.Count(t, 6))
	v.same(v.hosts...)

	// The lock holder loses power.
	if err := one.Kill(); err != nil {
		t.Fatal(err)
	}
	dead := time.Now()
	take := two.Start("until lvchange -aey vg0/data; do sleep 0.2; done")
	for early := true; early; {
		select {
		case <-take.Done():
			early = false
		case <-time.After(100 * time.Millisecond):
			early = !v.fenced(one)
		}
		if !early && !v.fenced(one) {
			t.Fatalf("%s got the volume of a host that is not fenced:\n%s", two.cfg.Name, take.Output())
		}
	}
	v.step("%s is fenced, %.1f s after its death", one.cfg.Name, time.Since(dead).Seconds())
	if out, err := take.Wait(DefaultTimeout); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	v.step("%s has its volume, %.1f s after its death", two.cfg.Name, time.Since(dead).Seconds())
	if out := two.MustRun("dd if=/dev/vg0/data bs=512 count=1 iflag=direct status=none | tr -d '\\0'"); out != "kept\n" {
		t.Errorf("the volume has %q", out)
	}

	// The host returns and can use the group again.
	one.Guest = one.Reboot()
	one.start()
	one.online(v.c)
	v.attach(one)
	one.MustRun("clusteradm lvm enable; vgchange --lockstart vg0; vgs vg0")
	v.refused(one, "LV locked by other host: vg0/data", "lvchange -aey vg0/data")
	v.refused(one, "", "vgremove -f vg0")
	for _, h := range []*host{two, three} {
		h.MustRun("vgchange -an vg0; vgchange --lockstop vg0")
	}
	one.MustRun("vgremove -f vg0")
	v.step("the group is removed")
}

// changes makes all hosts create volumes concurrently, n in total. Each host removes every second
// one of its volumes again. The third host uses clusteradm instead of lvm2.
func (v *lvmHosts) changes(n int) {
	v.t.Helper()
	each := max(n/len(v.hosts), 2)
	want := []string{"data"}
	errs := make([]error, len(v.hosts))
	var wg sync.WaitGroup
	for i, h := range v.hosts {
		for k := 2; k <= each; k += 2 {
			want = append(want, fmt.Sprintf("lv%d_%d", i+1, k))
		}
		create, remove := "lvcreate -y", "lvremove -f"
		if i == 2 {
			create, remove = "clusteradm lv create", "clusteradm lv remove -f"
		}
		wg.Go(func() {
			out, err := h.RunTimeout(DefaultTimeout+time.Duration(each)*30*time.Second, fmt.Sprintf(`for k in $(seq %[2]d); do
	%[3]s -n lv%[1]d_$k -L 1M vg0
	if [ $((k %% 2)) = 1 ]; then %[4]s vg0/lv%[1]d_$k; fi
done`, i+1, each, create, remove))
			if err != nil {
				errs[i] = fmt.Errorf("%s: %w\n%s", h.cfg.Name, err, out)
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		v.t.Fatal(err)
	}
	slices.Sort(want)
	for _, h := range v.hosts {
		got := strings.Fields(h.MustRun("lvs --noheadings -o name vg0"))
		if slices.Sort(got); !slices.Equal(got, want) {
			v.t.Errorf("%s sees the volumes %v, and there should be %v", h.cfg.Name, got, want)
		}
	}
	v.step("%d volumes were made at once, and every other one removed: none is lost", each*len(v.hosts))
}
