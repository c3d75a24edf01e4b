package snapshots

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestImages(t *testing.T) {
	for _, tool := range []string{"qemu-img", "nbdinfo", "nbdcopy"} {
		testproc.Need(t, tool)
	}
	s := newSite(t, 3)
	s.scenario("import and export", imagesRoundTrip)
	s.scenario("NBD", imagesOverNBD)
	s.scenario("refusals", imagesRefused)
	s.scenario("remote operator at a node without storage", imagesFromElsewhere)
	s.scenario("a loading volume is withheld", loadIsWithheld)
	s.scenario("restart", exportOutlastsARestart)
	s.scenario("failover", loadFollowsThePrimary)
}

// imageTool runs an external command line that must succeed, and returns its output.
func imageTool(t *testing.T, format string, a ...any) []byte {
	t.Helper()
	words := strings.Fields(fmt.Sprintf(format, a...))
	out, err := exec.CommandContext(t.Context(), words[0], words[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", words, err, out)
	}
	return out
}

// rawImage returns a sparse file that has the data at each of the offsets.
func rawImage(s *site, size int64, data []byte, offsets ...int64) string {
	f, err := os.Create(filepath.Join(s.t.TempDir(), "disk.raw"))
	s.must(err)
	for _, off := range offsets {
		_, err = f.WriteAt(data, off)
		s.must(err)
	}
	s.must(f.Truncate(size))
	s.must(f.Close())
	return f.Name()
}

func imagesRoundTrip(t *testing.T, s *site) {
	const size, middle = 2<<30 + 512, 1<<30 - mib - 512
	data := slices.Concat(pattern(1, 2*mib), make([]byte, mib/2), bytes.Repeat([]byte("text"), mib/8))
	raw := rawImage(s, size, data, 0, middle, size-3*mib)
	imageTool(t, "qemu-img convert -c -O qcow2 %s %[1]s.qcow2", raw)
	// The node that runs the commands has no replica.
	v := admJSON[api.Volume](s, "volume import vm "+raw+".qcow2 --replicas 2 --node n2,n3 --integrity")
	if v.State != "ready" || v.Size != size {
		t.Fatalf("the imported volume is %+v", v)
	}
	s.expect("vm", middle, data)

	out := t.TempDir()
	for _, args := range []string{"a.raw", "a.qcow2", "a.qcow2 --compress --force"} {
		s.adm("volume export vm " + out + "/" + args)
		file := filepath.Join(out, strings.Fields(args)[0])
		imageTool(t, "qemu-img compare -F %s %s %s", filepath.Ext(file)[1:], raw, file)
		var st syscall.Stat_t
		if s.must(syscall.Stat(file, &st)); st.Blocks*512 > 10*mib {
			t.Errorf("%s occupies %d bytes", args, st.Blocks*512)
		}
	}
	imageTool(t, "qemu-img check %s/a.qcow2", out)
	if left := s.adm("snapshot list vm -o name") + s.adm("task list -o name"); strings.Contains(left, "export") {
		t.Errorf("the exports left behind: %s", left)
	}
}

// nbdExport runs snapshot serve until the test ends, and returns the URI.
func nbdExport(s *site, args string) string {
	socket := filepath.Join(s.node().Run, "nbd.sock")
	cmd, out := startPiped(s, "snapshot serve -o name "+args+" --nbd "+socket)
	s.t.Cleanup(func() {
		s.must(cmd.Process.Signal(syscall.SIGTERM))
		s.must(cmd.Wait())
		if _, err := os.Stat(socket); err == nil {
			s.t.Error("the socket was not removed")
		}
	})
	uri, err := bufio.NewReader(out).ReadString('\n')
	s.must(err)
	return strings.TrimSpace(uri)
}

// nbdRanges returns the ranges that have the given state in a metadata context.
func nbdRanges(s *site, uri, context string, state int) (ranges []api.ByteRange) {
	var all []struct {
		api.ByteRange
		Type int
	}
	s.must(json.Unmarshal(imageTool(s.t, "nbdinfo --json --map=%s %s", context, uri), &all))
	for _, e := range all {
		if e.Type == state {
			ranges = append(ranges, e.ByteRange)
		}
	}
	return ranges
}

// bothContexts is a script for libnbd that prints the first extent of two contexts from one request.
const bothContexts = `import nbd, sys
h = nbd.NBD()
h.add_meta_context("base:allocation")
h.add_meta_context("qemu:dirty-bitmap:monday")
h.connect_uri(sys.argv[1])
h.block_status(4096, 8192, lambda context, offset, extents, err: print(context, extents))
`

func imagesOverNBD(t *testing.T, s *site) {
	const size, border = 2 << 30, 1<<30 - 4096
	data := pattern(2, 2*mib)
	s.adm("volume import db " + rawImage(s, size, data, 0) + " --replicas 2")
	s.snapshot("db", "monday")
	dev := s.open("db")
	s.must(dev.WriteAt(t.Context(), data[:512], 8192+512, 0))
	s.must(dev.Unmap(t.Context(), mib, mib))
	s.must(dev.WriteAt(t.Context(), data[:8192], border, 0))
	s.snapshot("db", "tuesday")
	s.must(dev.WriteAt(t.Context(), pattern(3, mib), 0, 0))

	want := rawImage(s, size, data[:8192], border)
	copy(data[8192+512:], data[:512])
	f, err := os.OpenFile(want, os.O_WRONLY, 0)
	s.must(err)
	defer f.Close()
	_, err = f.Write(data[:mib])
	s.must(err)

	uri := nbdExport(s, "db@tuesday --since monday")
	imageTool(t, "nbdinfo --is read-only %s", uri)
	imageTool(t, "qemu-img compare -F raw %s %s", want, uri)
	imageTool(t, "nbdcopy %s %s.copy", uri, want)
	imageTool(t, "qemu-img compare %s %[1]s.copy", want)
	if info := imageTool(t, "nbdinfo --no-content %s", uri); !bytes.Contains(info, []byte("qemu:dirty-bitmap:monday")) {
		t.Errorf("the bitmap is not listed:\n%s", info)
	}
	dirty := []api.ByteRange{{Offset: 8192, Length: 4096}, {Offset: mib, Length: mib}, {Offset: border, Length: 8192}}
	if got := nbdRanges(s, uri, "qemu:dirty-bitmap:monday", 1); !slices.Equal(got, dirty) {
		t.Errorf("the dirty ranges are %v, want %v", got, dirty)
	}
	var allocated int64
	for _, r := range nbdRanges(s, uri, "base:allocation", 0) {
		allocated += r.Length
	}
	if allocated <= mib || allocated > 8*mib {
		t.Errorf("%d bytes are allocated", allocated)
	}
	both, err := exec.Command("/usr/bin/python3", "-c", bothContexts, uri).CombinedOutput()
	if err != nil || string(both) != "base:allocation [4096, 0]\nqemu:dirty-bitmap:monday [4096, 1]\n" {
		t.Errorf("two contexts in one reply: %v\n%s", err, both)
	}
	await(s, "the export is a task", api.PathTasks+"?q=kind=export", func(l api.List[api.Task]) bool { return len(l.Items) == 1 })

	s.adm("snapshot remove db tuesday --yes")
	s.Wait("the removed snapshot is unreadable", patience, func() (bool, string) {
		return exec.Command("nbdcopy", uri, "null:").Run() != nil, "nbdcopy succeeded"
	})
}

func imagesRefused(t *testing.T, s *site) {
	raw := rawImage(s, 8*mib, bytes.Repeat([]byte("text"), 2*mib), 0)
	imageTool(t, "qemu-img create -f qcow2 -F raw -b %s %[1]s.overlay", raw)
	imageTool(t, "qemu-img convert -O qcow2 %s %[1]s.short", raw)
	s.must(os.Truncate(raw+".short", 4*mib))
	// Damaged compressed data is found only after the volume was created.
	imageTool(t, "qemu-img convert -c -O qcow2 %s %[1]s.damaged", raw)
	damaged, err := os.ReadFile(raw + ".damaged")
	s.must(err)
	copy(damaged[len(bytes.TrimRight(damaged, "\x00"))-1000:], bytes.Repeat([]byte{255}, 1000))
	s.must(os.WriteFile(raw+".damaged", damaged, 0o600))
	for _, suffix := range []string{".overlay", ".short", ".damaged"} {
		t.Log(s.refused(api.CodeRefused, "volume import bad "+raw+suffix))
		s.refused(api.CodeNotFound, "volume show bad")
	}

	s.adm("volume create taken --size 1MiB")
	out := t.TempDir()
	for line, code := range map[string]api.Code{
		"volume import taken " + raw:                          api.CodeExists,
		"volume import bad --size 1MiB " + raw:                api.CodeUsage,
		"volume import bad --format vmdk " + raw:              api.CodeUsage,
		"volume import bad " + out:                            api.CodeUsage,
		"volume export taken " + raw:                          api.CodeExists,
		"volume export taken --force " + out:                  api.CodeUsage,
		"volume export taken --compress " + out + "/x":        api.CodeUsage,
		"volume export taken@ " + out + "/x":                  api.CodeUsage,
		"volume export taken@missing " + out + "/x":           api.CodeNotFound,
		"volume export missing " + out + "/x":                 api.CodeNotFound,
		"snapshot serve taken missing --nbd " + out + "/x":    api.CodeNotFound,
		"snapshot serve taken x --since= --nbd " + out + "/x": api.CodeUsage,
		"volume accept taken --yes":                           api.CodeRefused,
	} {
		t.Log(s.refused(code, line))
	}
	if left, err := os.ReadDir(out); err != nil || len(left) > 0 {
		t.Errorf("the refused commands left %v behind (%v)", left, err)
	}
}

func imagesFromElsewhere(t *testing.T, s *site) {
	host := s.Add("n4")
	host.WriteConfig("[roles]\nvoter = false\nstorage = false\nhost = true\n")
	host.Start()
	host.Join(s.node())
	certs := filepath.Join(t.TempDir(), "certs")
	s.adm("user create ann --role operator " + certs)
	remote := " --addr " + host.IP + ":7420 --certs " + certs

	data := pattern(4, 5*mib+512)
	s.adm("volume import far " + rawImage(s, int64(len(data)), data, 0) + " --size 6MiB --block-size 4096 --encrypt" + remote)
	if got := s.adm("volume export far -" + remote); got != string(data)+string(make([]byte, mib-512)) {
		t.Errorf("the exported %d bytes differ from the imported ones", len(got))
	}
	if audit := s.adm("audit -o json"); !strings.Contains(audit, api.PathExports) || strings.Contains(audit, "/data") {
		t.Errorf("the audit log must show the transfers, but not each of their requests:\n%.2000s", audit)
	}
}
