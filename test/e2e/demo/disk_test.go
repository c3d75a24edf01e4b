package demo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// as returns a command that runs as the unprivileged user.
func (d *demo) as(prog string, args ...string) *exec.Cmd {
	c := exec.Command(prog, args...)
	c.Env, c.Dir = []string{"PATH=" + d.bin + ":/usr/bin:/bin:/usr/sbin:/sbin", "HOME=/nonexistent"}, "/"
	if os.Geteuid() == 0 {
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	return c
}

// TestServedDisk uses a volume with QEMU's tools, our tools and fio, without root and without the
// kernel's iSCSI initiator. The node that serves the volume is killed meanwhile. No client may see
// an error, and every acknowledged write must survive.
func TestServedDisk(t *testing.T) {
	testproc.Need(t, "qemu-img", "fio")
	testproc.NeedFUSE(t)
	d := newDemo(t)
	d.must("up")
	sock, file := filepath.Join(filepath.Dir(d.dir), "nbd"), filepath.Join(filepath.Dir(d.dir), "disk")
	tool := func(prog string, args ...string) {
		t.Helper()
		if out, err := d.as(prog, args...).CombinedOutput(); err != nil {
			t.Errorf("%s %s: %v\n%s", prog, strings.Join(args, " "), err, out)
		}
	}

	on := func(node string, args ...string) result {
		t.Helper()
		return d.run("clusteradm", append([]string{"--socket", d.dir + "/" + node + "/run/clusterd.sock"}, args...)...)
	}
	if r := on("n1", "disk", "serve", "disk1", "--nbd", sock); r.code != 9 ||
		!strings.Contains(r.err, "where other initiators may be using it") {
		t.Error("a volume that others may write is served as if it were not")
	}
	for _, args := range [][]string{{"volume", "create", "mine", "--size", "256M", "--replicas", "3"},
		{"volume", "handover", "mine", "--to", "n3", "--stay"}} {
		if r := on("n1", args...); r.code != 0 && !strings.Contains(r.err, "already") {
			t.Fatalf("%v failed", args)
		}
	}
	serve, disk := d.serve("n1", "mine", "--nbd", sock, "--file", file)
	if disk.Size != 256<<20 {
		t.Fatalf("unexpected ready message: %+v", disk)
	}

	tool("qemu-img", "info", "-f", "raw", disk.NBD)
	tool(filepath.Join(d.bin, "mkfs-gfs"), "-O", "-p", "lock_nolock", "-j", "1", file)
	fsck := filepath.Join(filepath.Dir(d.dir), "fsck-gfs")
	if err := os.Symlink(filepath.Join(d.bin, "mkfs-gfs"), fsck); err != nil {
		t.Fatal(err)
	}
	tool(fsck, "-n", file)
	if r := on("n1", "disk", "serve", "mine", "--nbd", sock+"2"); r.code != 4 ||
		!strings.Contains(r.err, "is serving the volume") {
		t.Error("two processes serve one volume")
	}

	c, err := nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: sock, Export: "mine"})
	if err != nil {
		t.Fatal(err)
	}
	led := ledger.New(c, 256)
	// Erase the earlier filesystem.
	if err := c.WriteZeroes(t.Context(), 0, int64(led.Blocks())*ledger.Unit, 0); err != nil {
		t.Fatal(err)
	}
	led.Load(4, 2, 2*time.Millisecond)
	wrote := make(chan struct{})
	go func() {
		defer close(wrote)
		tool("fio", "--name=file", "--filename="+file, "--offset=64M", "--size=16M", "--rw=randwrite", "--bs=4k",
			"--direct=1", "--ioengine=libaio", "--iodepth=8", "--rate_iops=400", "--runtime=8", "--time_based",
			"--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0")
	}()
	time.Sleep(2 * time.Second)
	d.must("kill", "n3")
	<-wrote
	led.Read(0, make([]byte, ledger.Unit)) // waits for the failover, even if fio finished before the kill
	gap, _ := led.Since()
	led.Halt()
	if w := led.Verify(); len(w) > 0 {
		t.Errorf("the NBD client saw what must not be:\n%s", strings.Join(w, "\n"))
	}
	if gap < 300*time.Millisecond {
		t.Errorf("the longest pause was %v: the node that died did not serve the disk", gap)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}

	if err := errors.Join(serve.Process.Signal(syscall.SIGTERM), serve.Wait()); err != nil {
		t.Errorf("it ended with %v", err)
	}
	for _, p := range []string{sock, file} {
		if _, err := os.Lstat(p); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is left: %v", p, err)
		}
	}
	if r := on("n1", "disk", "list", "-o", "name"); r.out != "" {
		t.Errorf("it has not given the volume back: %s", r.out)
	}
	d.down()
}

// served is the JSON output of disk serve.
type served struct {
	Size int64
	NBD  string
}

// serve runs disk serve for a volume on a node until the test finishes.
func (d *demo) serve(node, volume string, args ...string) (*exec.Cmd, served) {
	t := d.t
	t.Helper()
	c := d.as(filepath.Join(d.bin, "clusteradm"),
		append([]string{"--socket", d.dir + "/" + node + "/run/clusterd.sock", "disk", "serve", volume, "-o", "json"},
			args...)...)
	said, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	c.Stderr = log
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if c.ProcessState == nil {
			_ = c.Process.Kill()
			_ = c.Wait()
		}
		b, _ := os.ReadFile(log.Name())
		if t.Failed() {
			t.Logf("disk serve %s on %s:\n%s", volume, node, b)
		}
		log.Close()
	})
	var disk served
	if err := json.NewDecoder(bufio.NewReader(said)).Decode(&disk); err != nil {
		b, _ := os.ReadFile(log.Name())
		t.Fatalf("disk serve %s on %s: %v\n%s", volume, node, err, b)
	}
	return c, disk
}

// TestServedDiskIsExclusive checks that no other host can attach a volume while one host has it
// through disk serve, even after that process was killed. Once the volume is forcibly detached, the
// old host's writes must not reach it.
func TestServedDiskIsExclusive(t *testing.T) {
	d := newDemo(t)
	d.must("up")
	sock := filepath.Join(filepath.Dir(d.dir), "nbd")
	on := func(node string, args ...string) result {
		t.Helper()
		return d.run("clusteradm", append([]string{"--socket", d.dir + "/" + node + "/run/clusterd.sock"}, args...)...)
	}
	if r := on("n1", "volume", "create", "mine", "--size", "64M", "--replicas", "2"); r.code != 0 {
		t.Fatal("no volume")
	}
	open := func(sock string) *nbd.Client {
		t.Helper()
		c, err := nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: sock, Export: "mine"})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	refused := func(when string) {
		t.Helper()
		if r := on("n2", "disk", "serve", "mine", "--nbd", sock+"2"); r.code != 9 ||
			!strings.Contains(r.err, "n1 has attached the disk") {
			t.Errorf("%s another host gets the volume", when)
		}
	}
	one, _ := d.serve("n1", "mine", "--nbd", sock)
	refused("while it is served")
	if err := one.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = one.Wait()
	refused("after a kill")
	if r := on("n1", "disk", "detach", "mine"); r.code != 0 {
		t.Error("what a killed process had cannot be given back")
	}
	one, _ = d.serve("n1", "mine", "--nbd", sock)
	if err := one.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = one.Wait()
	one, _ = d.serve("n1", "mine", "--nbd", sock) // takes over from the killed process

	c := open(sock)
	defer c.Close()
	write := func(c *nbd.Client, b byte) error {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		return c.WriteAt(ctx, bytes.Repeat([]byte{b}, 4096), 0, 0)
	}
	if err := write(c, 1); err != nil {
		t.Fatal(err)
	}
	if r := on("n2", "disk", "detach", "mine", "--host", "n1", "--yes"); r.code != 0 {
		t.Fatal("it cannot be taken from another host")
	}
	late := make(chan error, 1)
	go func() { late <- write(c, 2) }()
	two, _ := d.serve("n2", "mine", "--nbd", sock+"2")
	c2 := open(sock + "2")
	if err := write(c2, 3); err != nil {
		t.Fatal(err)
	}
	if err := <-late; err == nil {
		t.Error("a host writes what it has lost")
	}
	if err := one.Wait(); err == nil {
		t.Error("disk serve ends without an error when its disk is lost")
	}
	got := make([]byte, 4096)
	if err := c2.ReadAt(t.Context(), got, 0); err != nil || got[0] != 3 {
		t.Errorf("the volume has the bytes of %d, %v", got[0], err)
	}
	if err := errors.Join(c2.Close(), two.Process.Signal(syscall.SIGTERM), two.Wait()); err != nil {
		t.Error(err)
	}
	d.down()
}
