package verbs

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// lvmHost is a test host with its own LVM2 configuration and clusterd.
type lvmHost struct {
	t            *testing.T
	locks        *dlmtest.Cluster
	conf, socket string
}

func newLVMHost(t *testing.T) *lvmHost {
	t.Helper()
	h := &lvmHost{t: t, locks: dlmtest.New(t, 1), conf: filepath.Join(t.TempDir(), lockd.ConfName)}
	h.socket = filepath.Join(filepath.Dir(h.locks.Socket(1)), "lvm.sock") // short enough for a socket
	return h
}

// serve runs the lock service, as clusterd does when lvm.conf enables it.
func (h *lvmHost) serve() (end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- lockd.Run(ctx, lockd.Options{Socket: h.socket, PidFile: h.socket + ".pid", DLM: h.locks.Socket(1),
			Node: "n1", Cluster: "test"})
	}()
	// "lvm enable" waits only a few seconds for the socket.
	for end := time.Now().Add(time.Minute); len(ended) == 0 && time.Now().Before(end); time.Sleep(time.Millisecond) {
		if c, err := net.Dial("unix", h.socket); err == nil {
			_ = c.Close()
			break
		}
	}
	return func() {
		cancel()
		if err := <-ended; err != nil {
			h.t.Error(err)
		}
	}
}

func (h *lvmHost) env() map[string]string {
	return map[string]string{"LVM_SYSTEM_DIR": filepath.Dir(h.conf), "LVM_LVMLOCKD_SOCKET": h.socket}
}

// wants runs a "clusteradm lvm" command and checks its exit status and output.
func (h *lvmHost) wants(code int, text string, args ...string) {
	h.t.Helper()
	r := runWith(h.t.Context(), h.socket, strings.NewReader(""), h.env(), append([]string{"lvm"}, args...)...)
	if r.code != code || !strings.Contains(r.out+r.err, text) {
		h.t.Errorf("lvm %q: %+v", args, r)
	}
}

// has checks the content of lvm.conf.
func (h *lvmHost) has(want string) {
	h.t.Helper()
	if b, err := os.ReadFile(h.conf); err != nil || string(b) != want {
		h.t.Errorf("lvm.conf is %q, %v", b, err)
	}
}

// ask sends requests as LVM2 does. The connection lasts as long as the test.
func (h *lvmHost) ask(lines ...string) {
	h.t.Helper()
	c, err := net.Dial("unix", h.socket)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { _ = c.Close() })
	b := make([]byte, 4096)
	for _, l := range lines {
		if _, err := c.Write([]byte(strings.ReplaceAll(l, " ", "\n") + "\n##\n")); err != nil {
			h.t.Fatal(err)
		}
		if n, err := c.Read(b); err != nil || !strings.Contains(string(b[:n]), "op_result = 0\n") {
			h.t.Fatalf("%s: %s %v", l, b[:n], err)
		}
	}
}

// The commands change one line of lvm.conf, print the change and revert it. They also list the
// locks that hosts hold.
func TestLVM(t *testing.T) {
	t.Parallel()
	h := newLVMHost(t)
	mine := "devices {\n\tfilter = [ \"a|.*|\" ]\n}\n"
	if err := os.WriteFile(h.conf, []byte(mine), 0o600); err != nil {
		t.Fatal(err)
	}
	h.wants(8, "next: clusteradm lvm enable", "locks")
	h.wants(0, "enabled: no", "status")
	h.wants(0, "+ global/use_lvmlockd = 1 # locks by clusterd", "enable", "--dry-run")
	h.has(mine)

	end := h.serve()
	h.wants(0, "+ global/use_lvmlockd = 1 # locks by clusterd", "enable")
	h.wants(0, "already", "enable")
	h.has(lockd.SwitchOn(mine))
	h.wants(0, "no volume locks", "locks")

	h.ask(`request="start_vg" vg_name="vg0" opts="wait"`,
		`request="lock_lv" cmd="lvchange" mode="ex" opts="persistent" vg_name="vg0" lv_name="data" lv_uuid="u-1"`)
	h.wants(0, "\"volume\": \"data\",\n      \"uuid\": \"u-1\",\n      \"mode\": \"EX\",\n      \"node\": "+
		"\"n1\",\n      \"command\": \"lvchange[", "locks", "-o", "json")
	h.wants(0, "vg0/data\n", "locks", "-o", "name")
	h.wants(0, "groups:  vg0\n", "status")
	h.wants(9, "next: vgchange -an vg0 && vgchange --lockstop vg0", "disable")
	h.has(lockd.SwitchOn(mine))
	end()

	h.wants(8, "next: systemctl status clusterd", "locks")
	h.wants(0, "clusterd is not providing LVM2 locks on this host", "status")
	h.wants(0, "- global/use_lvmlockd = 1 # locks by clusterd", "disable")
	h.wants(0, "LVM2 does not use", "disable")
	h.has(mine)

	if err := os.WriteFile(filepath.Join(filepath.Dir(h.conf), "lvmlocal.conf"), []byte("global { use_lvmlockd = 0 }"),
		0o600); err != nil {
		t.Fatal(err)
	}
	h.wants(9, "lvmlocal.conf contains \"use_lvmlockd = 0\"", "enable")
}

// lvmconf still works as tutorials describe it.
func TestLVMConf(t *testing.T) {
	t.Parallel()
	h := newLVMHost(t)
	defer h.serve()()
	for _, x := range []struct {
		args string
		code int
		says string
	}{
		{"--enable-cluster", 0, "LVM2 now uses the cluster's locks"},
		{"--enale-cluster", 2, "next: lvmconf --enable-cluster"},
		{"--disable-cluster --services", 0, "no longer"},
		{"--file", 2, "--file needs"},
		{"", 2, "--disable-cluster is required"},
	} {
		var out bytes.Buffer
		env := h.env()
		code := LVMConfMain(t.Context(), strings.Fields(x.args),
			IO{Out: &out, Err: &out, Env: func(k string) string { return env[k] }, Now: time.Now})
		if code != x.code || !strings.Contains(out.String(), x.says) {
			t.Errorf("lvmconf %s: %d %s", x.args, code, out.String())
		}
	}
	h.has("")
}
