package lab

import (
	"bytes"
	_ "embed"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/kernel/netconsole"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// newerKernel is the directory in which `make deps` unpacks a kernel that is newer than
// user-mode-linux.
const newerKernel = "/usr/local/lib/blockhouse-lab/linux"

//go:embed newer.sh
var newerScript []byte

const newerConfig = `name = "host1"
profile = "wan"
[listen]
advertise = "10.9.9.1"
[roles]
storage = false
`

// TestNewerKernel runs one host with a newer kernel in an emulated machine. It tests signals to a
// process that waits for a POSIX lock, restarts of clusterd while a filesystem is mounted and
// concurrently with a mount, a filesystem that withdraws, and the report of a GFS2 panic.
func TestNewerKernel(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	images, err := filepath.Glob(filepath.Join(newerKernel, "boot/vmlinuz-*"))
	if err != nil || len(images) == 0 {
		t.Fatal("a newer kernel is not installed (make deps)")
	}
	testproc.Need(t, "qemu-system-x86_64", "busybox", "xz")
	restarts := testproc.Count(t, 2)
	initrd := newerRoot(t, restarts)

	console := filepath.Join(testproc.ArtifactDir(t), "console.log")
	packets := console + ".pcap"
	out, err := os.Create(console)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	// With -icount, the guest's clocks count instructions, so the load of the host cannot affect
	// them. Otherwise a kernel that is descheduled while it calibrates its TSC gets a clock that
	// runs many times too fast.
	p := testproc.Start(t, testproc.Spec{Name: "qemu", Args: []string{
		"qemu-system-x86_64", "-accel", "tcg", "-icount", "shift=1,sleep=off", "-rtc", "clock=vm",
		"-cpu", emulatedCPU, "-m", "2048", "-smp", "1", "-display", "none", "-no-reboot",
		"-nic", "user,model=e1000,restrict=on,id=net", "-object", "filter-dump,id=dump,netdev=net,file=" + packets,
		"-monitor", "none", "-serial", "file:" + console,
		"-kernel", images[0], "-initrd", initrd, "-append", "console=ttyS0 panic=1 mitigations=off cryptomgr.notests",
	}})
	if err := awaitGuest(p, console); err != nil {
		t.Errorf("the guest did not finish its checks: %v", err)
	}

	said, err := os.ReadFile(console)
	if err != nil {
		t.Fatal(err)
	}
	text := strings.ReplaceAll(string(said), "\r", "")
	for _, want := range []string{"mount", "signal", "restart", "remount", "withdraw", "kernel"} {
		if !strings.Contains(text, "\nok "+want+"\n") {
			t.Errorf("no «ok %s»", want)
		}
	}
	if p := reportedPanic(t, packets); p.Table != "demo:damaged" || p.Local || !strings.Contains(p.Why, "consistency error") {
		t.Errorf("the kernel has reported the panic %+v", p)
	}
	if t.Failed() {
		t.Logf("the console's end:\n%s", text[max(0, len(text)-8000):])
		return
	}
	t.Logf("PROOF %s: %d restarts of clusterd under a mount, %d beside one", filepath.Base(images[0]), restarts, restarts)
}

// reportedPanic returns the GFS2 panic in the netconsole packets of a pcap file.
func reportedPanic(t *testing.T, path string) netconsole.Panic {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	const fileHeader, recordHeader, udpOffset, udpHeader = 24, 16, 14 + 20, 8
	var parser netconsole.Parser
	for b = b[min(len(b), fileHeader):]; len(b) > recordHeader; {
		frame := b[recordHeader:][:binary.NativeEndian.Uint32(b[8:])]
		b = b[recordHeader+len(frame):]
		if len(frame) < udpOffset+udpHeader || binary.BigEndian.Uint16(frame[udpOffset:]) != netconsole.Port {
			continue
		}
		if p, ok := parser.Feed(netip.Addr{}, frame[udpOffset+udpHeader:], 0); ok {
			return p
		}
	}
	return netconsole.Panic{}
}

// awaitGuest waits until the emulator exits. The duration of a run depends on the load of the
// machine, so only a console that stays silent counts as a hang. The script in the guest limits
// each of its own waits.
func awaitGuest(p *testproc.Proc, console string) error {
	const silence = 10 * time.Minute
	for size := int64(0); ; {
		err := p.Wait(silence)
		if err == nil || p.ExitCode() >= 0 {
			return err
		}
		info, statErr := os.Stat(console)
		if statErr != nil {
			return statErr
		}
		if info.Size() == size {
			return fmt.Errorf("its console was silent for %v", silence)
		}
		size = info.Size()
	}
}

// newerRoot builds the initramfs that is the guest's entire filesystem, and returns its path.
func newerRoot(t *testing.T, restarts int) string {
	t.Helper()
	var a archive
	for _, d := range []string{"bin", "dev", "etc", "etc/blockhouse", "m", "mnt", "proc", "root", "run", "sbin", "sys",
		"tmp", "var"} {
		a.add(d, 0o40755, nil)
	}
	script := strings.ReplaceAll(string(newerScript), `"$RESTARTS"`, fmt.Sprint(restarts))
	a.add("init", 0o100755, []byte(script))
	a.add("etc/blockhouse/clusterd.toml", 0o100644, []byte(newerConfig))
	a.add("bin/mount.gfs2", 0o120777, []byte("clusteradm"))

	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{"busybox": busybox}
	for _, pkg := range []string{"./cmd/clusterd", "./cmd/clusteradm", "./cmd/mkfs-gfs", "./test/lab/cmd/labhold",
		"./test/lab/cmd/labconsole"} {
		program, err := built.get(pkg)
		if err != nil {
			t.Fatal(err)
		}
		files[filepath.Base(pkg)] = program
	}
	for name, path := range files {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		a.add("bin/"+name, 0o100755, b)
	}

	for _, m := range []string{"crc32c_generic", "libcrc32c", "configfs", "dlm", "gfs2", "loop", "e1000", "netconsole"} {
		out, err := exec.Command("find", newerKernel, "-name", m+".ko*").Output()
		path := strings.TrimSpace(string(out))
		if err != nil || path == "" {
			continue // the module is built into the kernel
		}
		b, err := os.ReadFile(path)
		if strings.HasSuffix(path, ".xz") {
			b, err = exec.Command("xz", "-dc", path).Output()
		}
		if err != nil {
			t.Fatalf("module %s: %v", m, err)
		}
		a.add("m/"+m+".ko", 0o100644, b)
	}

	a.add("TRAILER!!!", 0, nil)
	path := filepath.Join(t.TempDir(), "initrd")
	if err := os.WriteFile(path, a.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// archive is a cpio archive in the newc format
// (Documentation/driver-api/early-userspace/buffer-format.rst).
type archive struct {
	bytes.Buffer
	inodes int
}

func (a *archive) add(name string, mode int, b []byte) {
	a.inodes++
	fmt.Fprintf(a, "070701%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X", a.inodes, mode, 0, 0, 1, 0, len(b), 0,
		0, 0, 0, len(name)+1, 0)
	a.WriteString(name + "\x00")
	a.pad()
	a.Write(b)
	a.pad()
}

func (a *archive) pad() {
	for a.Len()%4 != 0 {
		a.WriteByte(0)
	}
}
