package test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// tripwire is a connection to the cluster that calls trip after it has sent data, and before it
// delivers data.
type tripwire struct {
	net.Conn
	trip func()
}

func (w tripwire) Write(b []byte) (int, error) {
	defer w.trip()
	return w.Conn.Write(b)
}

func (w tripwire) Read(b []byte) (int, error) {
	n, err := w.Conn.Read(b)
	if n > 0 {
		w.trip()
	}
	return n, err
}

// intercept routes the controller's requests through tripwires.
func (s *sidecar) intercept(trip func()) {
	tok, err := token.Read(s.token)
	must(s.t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(s.t, err)
	address := tok.Addresses[0]
	proxy := testnet.StartProxy(s.t, l, func(ctx context.Context) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		return &tripwire{conn, trip}, err
	})
	tok.Addresses = []string{proxy.Addr()}
	must(s.t, token.Write(s.token, tok))
}

// TestKilledController kills the controller after each request of each call, and before each
// response. The repeated call must then leave exactly the requested objects.
func TestKilledController(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	c := cluster.New(t, 1, longLeases).Up()
	s := startController(t, c, nil)
	var left atomic.Int64
	var victim atomic.Pointer[testproc.Proc]
	s.intercept(func() {
		if left.Add(-1) == 0 {
			victim.Load().Kill()
		}
	})
	kills := 0
	for step, before := int64(1), -1; kills > before; step++ {
		before = kills
		lifeOfVolume(t, c, s, fmt.Sprint("pvc-", step), func(call func() error) {
			t.Helper()
			must(t, errOf(s.ListVolumes(t.Context(), &csi.ListVolumesRequest{}))) // completes the TLS handshake
			victim.Store(s.proc)
			left.Store(step)
			_ = call() // the repetition below must succeed in any case
			if left.Swap(-1) <= 0 {
				<-s.proc.Done()
				s.start()
				kills++
			}
			testwait.Until(t, "the repeated call succeeds", patience, call)
		})
	}
	if kills < 20 {
		t.Fatalf("only %d kills", kills)
	}
	t.Logf("PROOF %d kills of the controller: no volume, snapshot or attachment was leaked", kills)
}

// lifeOfVolume passes each call that changes something to do, and checks its effect.
func lifeOfVolume(t *testing.T, c *cluster.Cluster, s *sidecar, name string, do func(func() error)) {
	v, restored, copied := newClaim(name, "block"), newClaim(name+"-restored", "block"), newClaim(name+"-copied", "block")
	v.parameters["iops"] = "1000"
	expect := func(path string, want int, call func() error) {
		t.Helper()
		do(call)
		testwait.Until(t, "the count of "+path, patience, func() error { return count(t, c, path, want) })
	}
	expect(api.PathVolumes+"?q=limits.iops=1000", 1, func() error { return s.create(v) })
	expect(api.PathDisks, 1, func() error { return errOf(s.attach(v, absentNode("worker"))) })
	expect(api.PathSnapshots, 1, func() (err error) { restored.source, err = s.snapshot(v, name); return err })
	expect(api.PathVolumes, 2, func() error { return s.create(restored) })
	copied.source = v.asSource()
	expect(api.PathVolumes, 3, func() error { return s.create(copied) })
	expect(api.PathVolumes+"?q=size=64M", 1, func() error { return s.expand(v, 64<<20) })
	expect(api.PathDisks, 0, func() error { return s.detach(v, absentNode("worker")) })
	expect(api.PathSnapshots, 0, func() error { return s.deleteSnapshot(restored.source) })
	for i, each := range []*claim{v, restored, copied} {
		expect(api.PathVolumes, 2-i, func() error { return s.delete(each) })
	}
}

// killingTools wraps the host's tools. The wrapper of the tool with the number in /run/countdown
// kills the plugin after that tool has run.
const killingTools = `echo 0 >/run/countdown
for tool in iscsiadm multipath multipathd udevadm dmsetup blkid mkfs.ext4 e2fsck mount umount resize2fs; do
	cat >/tmp/wrappers/$tool <<END
#!/bin/sh
$(command -v $tool) "\$@"; code=\$?
read n </run/countdown; echo \$((n - 1)) >/run/countdown
if [ "\$n" = 1 ]; then echo $tool "\$@" >>/run/killed; kill -9 \$PPID; fi
exit \$code
END
	chmod +x /tmp/wrappers/$tool
done`

// interrupt makes a call that is killed after its nth tool, and reports whether it got that far.
func (k *kubelet) interrupt(n int, call func(*claim) error, v *claim) bool {
	k.t.Helper()
	k.MustRun(fmt.Sprintf(": >/run/killed; echo %d >/run/countdown", n))
	err := call(v)
	after := k.MustRun("echo 0 >/run/countdown; cat /run/killed")
	if after == "" {
		must(k.t, err)
		return false
	}
	k.t.Logf("killed after tool %d: %.70s", n, strings.TrimSpace(after))
	return true
}

// TestKilledNodePlugin kills the node plugin after each tool that it runs. An interrupted staging is
// undone for one new volume, and completed for another.
func TestKilledNodePlugin(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 1, "")
	k, kills := s.nodes[0], 0
	k.MustRun(killingTools)
	for step, before := 1, -1; kills > before; step++ {
		before = kills
		for _, complete := range []bool{false, true} {
			v := newClaim(fmt.Sprintf("pvc-%d-%t", step, complete), "ext4")
			must(t, s.controller.create(v))
			must(t, k.attach(v))
			if k.interrupt(step, k.stage, v) {
				kills++
			}
			if complete {
				testwait.Until(t, "the volume is staged", patience, func() error { return k.stage(v) })
				k.MustRun("mountpoint " + v.staging() + "; date >" + v.staging() + "/file")
				if k.interrupt(step, k.unstage, v) {
					kills++
				}
			}
			testwait.Until(t, "the volume is unstaged", patience, func() error { return k.unstage(v) })
			k.awaitClean(t)
			must(t, errors.Join(s.controller.detach(v, k.id), s.controller.delete(v)))
		}
	}
	if kills < 20 {
		t.Fatalf("only %d kills", kills)
	}
	t.Logf("PROOF %d kills of the node plugin: no session, device, mount or file was leaked", kills)
}
