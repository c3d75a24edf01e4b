package lab

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// lioSetup configures LIO as targetcli would. It exports a file and a loop device through an open
// target, and through a second target that requires mutual CHAP.
const lioSetup = `modprobe -a loop target_core_mod target_core_file target_core_iblock iscsi_target_mod
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
mkdir -p /var/target/pr /var/target/alua
truncate -s 4M /tmp/file
truncate -s 4M /tmp/disk
[ -e /dev/loop0 ] || mknod /dev/loop0 b 7 0
losetup /dev/loop0 /tmp/disk
cd /sys/kernel/config/target
mkdir -p core/fileio_0/file core/iblock_0/disk
echo fd_dev_name=/tmp/file,fd_dev_size=4194304,fd_buffered_io=1 >core/fileio_0/file/control
echo udev_path=/dev/loop0 >core/iblock_0/disk/control
for d in core/fileio_0/file core/iblock_0/disk; do
	echo 1 >$d/enable
	echo "${d##*/}-serial" >$d/wwn/vpd_unit_serial
	echo 1 >$d/attrib/emulate_tpu
done
for t in open chap; do
	g=iscsi/iqn.2026-01.org.example:$t/tpgt_1
	mkdir -p $g
	mkdir -p $g/lun/lun_0 $g/lun/lun_3 $g/np/10.99.0.11:3260 $g/np/10.99.0.11:3261
	ln -s $PWD/core/fileio_0/file $g/lun/lun_0/port
	ln -s $PWD/core/iblock_0/disk $g/lun/lun_3/port
	echo 1 >$g/attrib/generate_node_acls
	echo 1 >$g/attrib/cache_dynamic_acls
	echo 0 >$g/attrib/demo_mode_write_protect
	echo 0 >$g/attrib/authentication
done
echo 1 >$g/attrib/authentication
printf joe >$g/auth/userid
printf in-secret-12 >$g/auth/password
printf lio >$g/auth/userid_mutual
printf out-secret-12 >$g/auth/password_mutual
echo 1 >iscsi/iqn.2026-01.org.example:open/tpgt_1/enable
echo 1 >$g/enable`

const (
	lioPortal = "10.99.0.11:3260"
	lioOpen   = "iqn.2026-01.org.example:open"
	lioCHAP   = "iqn.2026-01.org.example:chap"
	lioSize   = 4 << 20
)

// lio is a guest that runs the kernel's iSCSI target, together with the configuration of our
// initiator.
type lio struct {
	*Guest
	t   *testing.T
	l   *Lab
	cfg initiator.Config // includes the secrets for mutual CHAP
}

// TestLIO tests our initiator against the Linux kernel's target, configured as targetcli would.
func TestLIO(t *testing.T) {
	t.Parallel()
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	x := &lio{Guest: l.Boot(Config{Name: "lio", Links: []Link{{br, "10.99.0.11/24"}}})[0], t: t, l: l}
	x.MustRun(lioSetup)
	x.cfg = initiator.Config{InitiatorName: "iqn.2026-11.lab.blockhouse:host1", Dial: l.Net.Hub().Dial,
		LoginTimeout: time.Minute, AbortTimeout: time.Minute, NopTimeout: time.Minute,
		CHAP: &iscsi.CHAPCredentials{User: "joe", Secret: []byte("in-secret-12"), PeerUser: "lio",
			PeerSecret: []byte("out-secret-12")}}
	x.logins()
	x.disk(0, "file", "echo fd_dev_size=8388608 >/sys/kernel/config/target/core/fileio_0/file/control")
	x.disk(3, "disk", "losetup -c /dev/loop0")
	x.paths()
}

// logins tries each kind of account against each kind of target.
func (x *lio) logins() {
	one, wrong := *x.cfg.CHAP, *x.cfg.CHAP
	one.PeerUser, one.PeerSecret = "", nil
	wrong.Secret = []byte("wrong-secret")
	for _, c := range []struct {
		what  string
		chap  *iscsi.CHAPCredentials
		lists bool
		fails map[string]string // by target
	}{
		{"no account", nil, true, map[string]string{lioCHAP: "requires CHAP"}},
		{"an account", &one, true, nil},
		{"mutual", x.cfg.CHAP, false, map[string]string{lioOpen: "authentication failure"}},
		{"a wrong secret", &wrong, false, map[string]string{lioOpen: "authentication failure",
			lioCHAP: "authentication failure"}},
	} {
		cfg := x.cfg
		cfg.CHAP = c.chap
		found, err := initiator.Discover(x.t.Context(), lioPortal, cfg)
		if c.lists && (err != nil || len(found) != 2 || len(found[0].Portals) != 2) {
			x.t.Errorf("%s: found %v, %v", c.what, found, err)
		}
		for _, iqn := range []string{lioOpen, lioCHAP} {
			s, err := initiator.Login(x.t.Context(), lioPortal, iqn, cfg)
			if want := c.fails[iqn]; (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				x.t.Errorf("%s at %s: %v, want %q", c.what, iqn, err, want)
			}
			if err != nil {
				continue
			}
			if err := s.Close(); err != nil {
				x.t.Errorf("%s at %s: logout: %v", c.what, iqn, err)
			}
		}
	}
}

func (x *lio) open(n scsi.LUN) (*initiator.Session, *initiator.Device) {
	x.t.Helper()
	s, err := initiator.Login(x.t.Context(), lioPortal, lioCHAP, x.cfg)
	if err != nil {
		x.t.Fatal(err)
	}
	x.t.Cleanup(func() { _ = s.Close() })
	luns, err := s.ReportLUNs(x.t.Context())
	if err != nil || !slices.Equal(luns, []scsi.LUN{0, 3}) {
		x.t.Errorf("LUNs %v, %v", luns, err)
	}
	d, err := s.OpenLUN(x.t.Context(), n)
	if err != nil {
		x.t.Fatal(err)
	}
	return s, d.(*initiator.Device)
}

// disk writes and reads a logical unit across new logins, resets and a resize. Finally it compares
// the data with the backing file in the guest's /tmp.
func (x *lio) disk(n scsi.LUN, store, grow string) {
	ctx := x.t.Context()
	must := func(what string, err error) {
		x.t.Helper()
		if err != nil {
			x.t.Fatalf("%s: %s: %v", store, what, err)
		}
	}
	s, d := x.open(n)
	if i := d.Info(); i.Size != lioSize || i.BlockSize != 512 || !i.Caps.Thin || i.Caps.ReadOnly {
		x.t.Errorf("%s: %+v", store, i)
	}
	model := make([]byte, lioSize)
	write := func(d block.Device, off, size int, fl block.Flags) {
		x.t.Helper()
		b := random(uint64(off), size)
		must("write", d.WriteAt(ctx, b, int64(off), fl))
		copy(model[off:], b)
	}
	same := func(what string, d block.Device) {
		x.t.Helper()
		must("flush", d.Flush(ctx))
		got := make([]byte, len(model))
		must("read", d.ReadAt(ctx, got, 0))
		if !bytes.Equal(got, model) {
			x.t.Errorf("%s: other data %s", store, what)
		}
	}
	write(d, 0, 512, block.FUA)
	write(d, 1<<20+512, 2<<20+1024, 0) // several commands, bursts and R2Ts
	write(d, lioSize-4096, 4096, 0)
	must("zeroes", d.WriteZeroes(ctx, 2<<20, 512<<10, 0))
	clear(model[2<<20 : 2<<20+512<<10])
	must("unmap", d.Unmap(ctx, 1<<20, 512<<10))
	write(d, 1<<20, 512<<10, 0) // the contents of unmapped blocks are undefined
	now := random(1, 512)
	must("compare and write", d.CompareAndWrite(ctx, 0, model[:512], now))
	if err := d.CompareAndWrite(ctx, 0, model[:512], now); !errors.Is(err, initiator.ErrMiscompare) {
		x.t.Errorf("%s: compare with what was there before: %v", store, err)
	}
	copy(model, now)
	same("after the writes", d)

	must("reset", s.LUReset(ctx, n))
	write(d, 3<<20, 64<<10, 0)
	same("after a reset", d)
	must("logout", s.Close())
	s, d = x.open(n)
	same("after a logout", d)

	const gate = "/sys/kernel/config/target/iscsi/" + lioCHAP + "/tpgt_1/enable"
	x.MustRun("echo 0 >" + gate)
	if err := d.Flush(ctx); err == nil || s.Err() == nil {
		x.t.Errorf("%s: the target was shut, and the session says %v, %v", store, err, s.Err())
	}
	x.MustRun("echo 1 >" + gate)
	_, d = x.open(n)
	same("after the target was shut", d)

	x.MustRun("truncate -s 8M /tmp/" + store + "\n" + grow)
	model = append(model, make([]byte, lioSize)...)
	write(d, lioSize-512, 1<<20, 0)
	if got := d.Info().Size; got != 2*lioSize {
		x.t.Errorf("%s: %d bytes after it grew", store, got)
	}
	same("after it grew", d)
	must("save", os.WriteFile(filepath.Join(x.l.Share, "model"), model, 0o644))
	x.MustRun("cmp /lab/model /tmp/" + store)
}

// paths uses one disk through two portals. The disk grows between writes, and must remain readable
// after one portal is removed.
func (x *lio) paths() {
	ctx, cancel := context.WithTimeout(x.t.Context(), time.Minute)
	defer cancel()
	o := multipath.Options{Session: x.cfg}
	for _, at := range []string{lioPortal, "10.99.0.11:3261"} {
		o.Paths = append(o.Paths, multipath.Target{Portal: at, IQN: lioCHAP, LUN: 3})
	}
	d, err := multipath.Open(ctx, o)
	if err != nil {
		x.t.Fatal(err)
	}
	defer d.Close()
	want := random(2, 1<<20)
	if err := d.WriteAt(ctx, want, 0, 0); err != nil {
		x.t.Fatal(err)
	}
	x.MustRun("truncate -s 12M /tmp/disk; losetup -c /dev/loop0")
	if err := d.WriteAt(ctx, want, 10<<20, block.FUA); err != nil {
		x.t.Errorf("beyond the former end: %v", err)
	}
	x.MustRun("rmdir /sys/kernel/config/target/iscsi/" + lioCHAP + "/tpgt_1/np/" + lioPortal)
	for _, off := range []int64{0, 10 << 20} {
		got := make([]byte, len(want))
		if err := d.ReadAt(ctx, got, off); err != nil || !bytes.Equal(got, want) {
			x.t.Errorf("at %d over the path that is left: %v", off, err)
		}
	}
}

func random(seed uint64, n int) []byte {
	r, b := rand.New(rand.NewPCG(seed, 0)), make([]byte, n)
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}
