package lvm

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// active matches the characters of lv_attr that depend on device-mapper.
var active = regexp.MustCompile(`(-w|-r)([a-z])(.)..----`)

// dumped matches the line in which pvck describes a metadata copy.
var dumped = regexp.MustCompile(`metadata text at \d+ crc (0x\w+) # vgname (\S+) seqno (\d+)`)

// agree compares everything that both programs report about the disks. All lvm2 commands run in one
// process, which exits at the first failure.
func (p *peer) agree(where, units string, some ...string) {
	p.t.Helper()
	lists := [][]string{{"vgs", "-o", "all"}, {"pvs", "-o", "all"}, {"lvs", "-a", "-o", "all"},
		{"lvs", "-a", "-o", "seg_all,lv_name"}}
	lists = append(lists, some)
	script := "#!/usr/sbin/lvm\nvgck --driverloaded n\n"
	var ours strings.Builder
	for _, args := range append([][]string{{"vgck"}}, lists...) {
		if args[0] != "vgck" {
			args = append(args, "--reportformat", "json", "--units", units)
			script += strings.Join(args, " ") + " --driverloaded n\n"
		}
		out, errs, code := p.ours(args...)
		if code != 0 || errs != "" {
			p.t.Fatalf("%s: our %q: exit %d, %s%s", where, args, code, out, errs)
		}
		ours.WriteString(out)
	}
	// Check each copy separately, because vgck is satisfied with one good copy.
	for _, d := range p.devices {
		for i := range p.areas(d) {
			script += fmt.Sprintf("pvck --dump metadata --settings mda_num=%d %s\n", i+1, d)
		}
	}
	file := filepath.Join(p.dir, "script")
	if err := os.WriteFile(file, []byte(script), 0o700); err != nil {
		p.t.Fatal(err)
	}
	stdout, errs, code := p.lvm(file)
	if code != 0 || errs != "" {
		p.t.Fatalf("%s: lvm2: exit %d, %s", where, code, errs)
	}
	theirs, dumps, _ := strings.Cut(stdout, "  metadata text at ")
	want, got := active.ReplaceAllString(theirs, "$1$2$3??----"), active.ReplaceAllString(ours.String(), "$1$2$3??----")
	if got != want {
		p.t.Fatalf("%s: the listings differ:\n%s", where, differ(got, want))
	}
	copies := map[string]string{}
	for dump := range strings.SplitSeq("  metadata text at "+dumps, "\n  metadata text at ") {
		m := dumped.FindStringSubmatch("metadata text at " + strings.TrimPrefix(dump, "  metadata text at "))
		if m == nil {
			continue // an orphan physical volume
		}
		if is := m[1] + " " + m[3]; copies[m[2]] != "" && copies[m[2]] != is {
			p.t.Fatalf("%s: the copies of %s differ: %s and %s", where, m[2], copies[m[2]], is)
		} else {
			copies[m[2]] = is
		}
	}
	if groups := strings.Fields(p.names("vgs", "vg_name")); len(copies) != len(groups) {
		p.t.Fatalf("%s: %d groups, and copies of %v", where, len(groups), copies)
	}
}

// differ returns the first line that differs, reduced to the parts that only one side has.
func differ(ours, theirs string) string {
	a, b := strings.Split(ours, "\n"), strings.Split(theirs, "\n")
	for i := range min(len(a), len(b)) {
		if a[i] == b[i] {
			continue
		}
		if !strings.Contains(b[i], `", "`) { // for a table, show the text around the first difference
			at := 0
			for at < min(len(a[i]), len(b[i])) && a[i][at] == b[i][at] {
				at++
			}
			from := max(0, at-40)
			return fmt.Sprintf("line %d, %.40s…\nours …%.99s\nlvm2 …%.99s", i+1, b[i], a[i][from:], b[i][from:])
		}
		x, y := strings.Split(a[i], ", "), strings.Split(b[i], ", ")
		only := func(l, other []string) string {
			return strings.Join(slices.DeleteFunc(slices.Clone(l),
				func(s string) bool { return slices.Contains(other, s) }), ", ")
		}
		return fmt.Sprintf("line %d, %.80s\nours %s\nlvm2 %s", i+1, b[i], only(x, y), only(y, x))
	}
	return fmt.Sprintf("%d lines, lvm2 %d", len(a), len(b))
}

// areas returns the number of metadata areas on a device.
func (p *peer) areas(device string) (n int) {
	out, _, _ := p.ours("pvs", "--noheadings", "-o", "pv_mda_count", device)
	_, _ = fmt.Sscan(out, &n)
	return n
}

// names returns a column of a listing.
func (p *peer) names(args ...string) string {
	out, _, _ := p.ours(append([]string{args[0], "--noheadings", "--separator", "/", "-o"}, args[1:]...)...)
	return out
}

// lvm runs the distribution's lvm and filters out its usual warnings about the missing
// device-mapper.
func (p *peer) lvm(args ...string) (out, errs string, code int) {
	p.t.Helper()
	c := exec.Command("lvm", args...)
	c.Env = append(os.Environ(), "LVM_SYSTEM_DIR="+p.dir, "LVM_SUPPRESS_FD_WARNINGS=1")
	var stdout, stderr bytes.Buffer
	c.Stdout, c.Stderr = &stdout, &stderr
	if err := c.Run(); err != nil && c.ProcessState == nil {
		p.t.Fatalf("lvm %q: %v", args, err)
	}
	var said []string
	for l := range strings.Lines(stderr.String()) {
		if !slices.ContainsFunc(usual, func(s string) bool { return strings.Contains(l, s) }) {
			said = append(said, l)
		}
	}
	return stdout.String(), strings.Join(said, ""), c.ProcessState.ExitCode()
}

var usual = []string{"Activation disabled", "NOT backed up", "not zeroed", "Skipping zeroing"}

// Each random command is run by either lvm2 or Blockhouse. After every command, both programs read
// the same state and every metadata copy is intact. A command that one program refuses is also
// refused by the other. LVM_SEED=n repeats the sequence of one seed.
func TestSequences(t *testing.T) {
	t.Parallel()
	seeds := make(chan int)
	var done atomic.Int64
	var wg sync.WaitGroup
	for range 6 { // lvm2 spends most of its time waiting for the kernel
		p := newPeer(t, 4)
		wg.Go(func() {
			for seed := range seeds {
				q := *p
				q.t = lane{t, fmt.Sprintf("seed %d: ", seed)}
				end := make(chan struct{})
				go func() { // it exits at the first difference
					defer close(end)
					(&sequence{peer: &q, r: rand.New(rand.NewPCG(uint64(seed), 25)), done: &done}).run()
				}()
				<-end
			}
		})
	}
	only, err := strconv.Atoi(os.Getenv("LVM_SEED"))
	runs := testproc.Count(t, 6)
	if err == nil {
		seeds <- only
		runs = 0
	}
	first := testproc.Seed(t, 0)
	for i := range runs {
		seeds <- first + i
	}
	close(seeds)
	wg.Wait()
	if n, of := int(done.Load()), runs*sequenceSteps; !t.Failed() && n < of/2 {
		t.Errorf("of %d commands only %d did anything", of, n)
	}
}

// lane is a test that several goroutines share. A fatal error stops only the calling goroutine.
type lane struct {
	testing.TB
	name string
}

func (l lane) Fatalf(format string, a ...any) {
	l.Errorf("%s"+format, append([]any{l.name}, a...)...)
	runtime.Goexit()
}

func (l lane) Fatal(a ...any) { l.Fatalf("%s", fmt.Sprint(a...)) }

func (s *sequence) run() {
	for _, d := range s.devices {
		if err := errors.Join(os.Truncate(s.files[d], 0), os.Truncate(s.files[d], diskSize)); err != nil {
			s.t.Fatal(err)
		}
	}
	for _, d := range s.devices[:3] {
		s.do("pvcreate", "--metadatacopies", fmt.Sprint(1+s.r.IntN(2)), d)
	}
	s.do("vgcreate", "-s", s.one("1m", "4m", "384k", "32m"), "vg0", s.devices[0], s.devices[1])
	for s.steps = range sequenceSteps {
		s.do(s.command()...)
	}
}

const sequenceSteps = 14

// sequence is a series of commands on a set of disks.
type sequence struct {
	*peer
	r     *rand.Rand
	steps int
	done  *atomic.Int64 // commands that were not refused, in all sequences
}

func (s *sequence) one(l ...string) string {
	if len(l) == 0 {
		return "none"
	}
	return l[s.r.IntN(len(l))]
}

// do runs a command with one of the programs, and compares what both report about the disks.
func (s *sequence) do(args ...string) {
	s.t.Helper()
	type side struct {
		name string
		run  func(...string) (string, string, int)
	}
	a, b := side{"ours", s.ours}, side{"lvm2", s.theirs}
	if s.r.IntN(2) == 0 {
		a, b = b, a
	}
	where := fmt.Sprintf("step %d, %s %q", s.steps, a.name, args)
	out, errs, code := a.run(args...)
	if code != 0 {
		out2, errs2, code2 := b.run(args...)
		if code2 != code {
			s.t.Fatalf("%s: exit %d: %s%s\n%s has exit %d: %s%s", where, code, out, errs, b.name, code2, out2, errs2)
		}
	} else {
		s.done.Add(1)
	}
	some := [][]string{{"vgs"}, {"pvs"}, {"lvs", "-a"}, {"pvs", "--segments", "-o+lv_name"}, {"lvs", "--segments"},
		{"lvs", "-o+devices,vg_free"}}
	s.agree(where, s.one("r", "h", "b", "k", "m", "g", "s", "M"), some[s.r.IntN(len(some))]...)
}

// command returns a random command. Some of the commands cannot succeed.
func (s *sequence) command() []string {
	if exported := s.names("vgs", "vg_name", "-S", "vg_exported=exported"); exported != "" && s.r.IntN(2) == 0 {
		return []string{"vgimport", strings.TrimSpace(exported)}
	}
	vg := s.one(strings.Fields(s.names("vgs", "vg_name"))...)
	lv := s.one(strings.Fields(s.names("lvs", "vg_name,lv_name"))...)
	if lv == "none" {
		lv = vg + "/none"
	}
	_, name, _ := strings.Cut(lv, "/")
	pv := s.one(s.devices...)
	size := func(most int) string { return fmt.Sprint(1 + s.r.IntN(most)) }
	fresh := "v" + fmt.Sprint(s.steps)
	any := func(l ...[]string) []string { return l[s.r.IntN(len(l))] }

	switch s.r.IntN(16) {
	case 0, 1, 2, 3:
		args := []string{"lvcreate", "-an", "-Zn", "-Wn", "-n", s.one(fresh, fresh, fresh, name)}
		args = append(args, any([]string{"-l", size(12)}, []string{"-L", size(40) + "m"},
			[]string{"-l", size(60) + "%FREE"}, []string{"-l", size(50) + "%VG"})...)
		args = append(args, any(nil, nil, []string{"-i", "2", "-I", "64"},
			[]string{"--alloc", s.one("contiguous", "cling", "anywhere", "normal")}, []string{"-pr"},
			[]string{"--addtag", "a", "--addtag", "b"}, []string{"-i2"})...)
		return append(append(args, vg), any(nil, nil, []string{pv})...)
	case 4, 5:
		return append([]string{"lvextend", s.one("-l", "-l", "-L"), "+" + size(12), lv}, any(nil, nil, []string{pv})...)
	case 6:
		return []string{s.one("lvreduce", "lvresize"), "-f", "-l", s.one("2", "-1", "-2", "50%LV"), lv}
	case 7:
		return []string{"lvremove", "-y", lv}
	case 8:
		return []string{"lvrename", vg, name, s.one(fresh, fresh, name)}
	case 9:
		return any([]string{"lvchange", "--addtag", "t" + size(3), lv},
			[]string{"lvchange", "--deltag", "t" + size(3), lv},
			[]string{"lvchange", "--alloc", s.one("cling", "inherit"), lv},
			[]string{"lvchange", s.one("-pr", "-prw"), lv})
	case 10:
		return []string{"vgextend", vg, pv}
	case 11:
		return []string{"vgreduce", vg, pv}
	case 12:
		return any([]string{"vgchange", "--addtag", "g" + size(3), vg},
			[]string{"vgchange", "--deltag", "g" + size(3), vg}, []string{"vgchange", "-l", size(20), vg},
			[]string{"vgchange", "-p", size(5), vg},
			[]string{"vgchange", "--alloc", s.one("contiguous", "normal", "anywhere"), vg},
			[]string{"vgchange", s.one("-xn", "-xy"), vg})
	case 13:
		return any([]string{"vgcreate", "-s", s.one("2m", "8m"), "vg1", pv}, []string{"vgremove", "-y", "vg1"},
			[]string{"vgrename", vg, s.one("vg2", "vg0", "vg3")})
	case 14:
		return any([]string{"pvcreate", pv}, []string{"pvremove", pv}, []string{"pvresize", pv})
	}
	return any([]string{"pvresize", "-y", "--setphysicalvolumesize", s.one("40m", "64m", "50m"), pv},
		[]string{"pvchange", s.one("-xn", "-xy"), pv}, []string{"pvchange", "-u", pv},
		[]string{"pvchange", s.one("--addtag", "--deltag"), "p" + size(2), pv}, []string{"vgexport", vg},
		[]string{"vgimport", vg})
}
