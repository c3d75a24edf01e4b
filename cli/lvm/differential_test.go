package lvm

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

// drawnCommands are the commands of the differential test. A command that is listed twice is picked
// twice as often.
var drawnCommands = strings.Fields("lvcreate lvcreate lvcreate lvextend lvextend lvreduce lvresize lvresize " +
	"lvremove lvrename lvchange " +
	"lvchange vgchange vgchange vgcreate vgextend vgextend vgreduce vgremove vgrename vgexport vgimport vgimport " +
	"vgcfgrestore vgck " +
	"pvcreate pvcreate pvremove pvresize pvresize pvchange pvmove")

// Both programs run the same random command line on the same disks. Blockhouse must not succeed
// where lvm2 refuses, except in the cases of acceptedEarlier. It must produce lvm2's result or
// refuse with a reason, and must not change a byte of a surviving volume. The comparison ignores
// which free extents an allocation takes. LVM_SEED=n starts at sequence n.
func TestDifferential(t *testing.T) {
	t.Parallel()
	const lanes = 4 // lvm2 spends most of its time waiting for the kernel
	first, runs := testproc.Number(t, "LVM_SEED", testproc.Seed(t, 0)), testproc.Count(t, 8)
	forms, score := map[string][]form{}, &score{refusals: map[string]int{}}
	var wg sync.WaitGroup
	for i := range min(lanes, runs) {
		rig := newRig(t)
		for _, command := range drawnCommands {
			if i == 0 && forms[command] == nil {
				forms[command] = rig.definitions(command)
			}
		}
		wg.Go(func() {
			for seed := first + i; seed < first+runs; seed += lanes {
				rig.t = lane{t, fmt.Sprintf("seed %d: ", seed)}
				var sequence sync.WaitGroup // a failure ends the goroutine
				sequence.Go(func() {
					rig.run(&drawer{Rand: rand.New(rand.NewPCG(uint64(seed), 37)), forms: forms, devices: rig.devices},
						score)
				})
				sequence.Wait()
			}
		})
	}
	wg.Wait()
	refused := 0
	for _, reason := range slices.Sorted(maps.Keys(score.refusals)) {
		t.Logf("%4d refusals: %s", score.refusals[reason], reason)
		refused += score.refusals[reason]
	}
	t.Logf("proof: %d sequences: %d commands had the same result, both refused %d, only Blockhouse refused %d, "+
		"and %d were forms of earlier releases", runs, score.same, score.bothRefused, refused, score.legacy)
	if score.same < 4*runs || score.same < 2*refused {
		t.Errorf("too few commands succeeded")
	}
}

// acceptedEarlier reports whether a command line is one of the harmless forms that lvm2 refuses and
// that earlier releases executed correctly. Scripts may depend on them.
func acceptedEarlier(args []string, refusal string) bool {
	switch args[0] {
	case "lvrename": // lvm2 does not accept this kind of path here
		if slices.ContainsFunc(args, func(a string) bool { return strings.HasPrefix(a, "/dev/mapper/") }) {
			return true
		}
	// lvm2 changes the other groups, and fails for each one that needs no change.
	case "vgimport", "vgexport":
		several := slices.ContainsFunc(args, func(a string) bool { return a == "--all" || strings.HasPrefix(a, "@") })
		if several && (strings.Contains(refusal, "exported") || strings.Contains(refusal, "PVs are missing")) {
			return true
		}
	case "lvchange", "vgchange":
		if slices.Contains(args, "--activate") && strings.Contains(refusal, "prohibited while --readonly is set") {
			return true
		}
	case "vgcreate", "vgextend": // in test mode, lvm2 fails to read the label that it has not written
		if strings.Contains(refusal, "TEST MODE") && strings.Contains(refusal, "wrong magic number in mda header") ||
			strings.Contains(refusal, "The clustered option is deprecated") {
			return true
		}
	}
	zeroForNo := regexp.MustCompile(`Invalid argument for --(\w+): 0\n`).FindStringSubmatch(refusal)
	return zeroForNo != nil && among(switches, zeroForNo[1]) || strings.Contains(refusal, "Overlapping PE ranges")
}

type score struct {
	sync.Mutex
	same, bothRefused, legacy int
	refusals                  map[string]int
}

const rigDisk = 8 << 20

// rig is a peer whose disks the test can save and restore. The last disk has sectors of 4096 bytes.
type rig struct {
	*peer
	live, before, pattern [][]byte // each holds the content of every disk
	// counters holds the write counters of each disk at its last comparison.
	counters []string
}

func newRig(t *testing.T) *rig {
	r := &rig{peer: newPeer(t, 0)}
	dir, err := testreaper.MkdirTemp("/dev/shm", "lvm")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	mapped := func(name string) []byte {
		f, err := os.Create(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		b, err := unix.Mmap(int(f.Fd()), 0, rigDisk, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err := errors.Join(err, f.Truncate(rigDisk)); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = unix.Munmap(b) })
		return b
	}
	for i, sector := range []string{"512", "512", "512", "4096"} {
		name := fmt.Sprint(i)
		pattern := mapped(name + ".pattern")
		for at := 4096; at < rigDisk; at += 4096 { // every block gets unique content
			copy(pattern[at:], bytes.Repeat(fmt.Appendf(nil, "%d %012d\n ", i, at), 256))
		}
		r.live, r.before, r.pattern = append(r.live, mapped(name)), append(r.before,
			mapped(name+".before")), append(r.pattern, pattern)
		r.counters = append(r.counters, "")
		r.devices = append(r.devices, testlvm.Loop(t, filepath.Join(dir, name), "--sector-size", sector))
	}
	r.configure()
	local := os.WriteFile(filepath.Join(r.dir, "lvmlocal.conf"), []byte("backup { backup=0 archive=0 }"), 0o600)
	if err := errors.Join(local, os.Mkdir(filepath.Join(r.dir, "archive"), 0o700)); err != nil {
		t.Fatal(err)
	}
	return r
}

// copyDisk copies the parts that differ.
func copyDisk(to, from []byte) {
	for at := 0; at < rigDisk; at += 64 << 10 {
		if a, b := to[at:at+64<<10], from[at:at+64<<10]; !bytes.Equal(a, b) {
			copy(a, b)
		}
	}
}

// copyWritten copies the disks on which the kernel has counted a write or a discard since the last
// call.
func (r *rig) copyWritten(to, from [][]byte) {
	for i, device := range r.devices {
		stat := strings.Fields(sysfs("/sys/block/"+filepath.Base(device), "stat"))
		if now := stat[4] + " " + stat[11]; now != r.counters[i] {
			r.counters[i] = now
			copyDisk(to[i], from[i])
		}
	}
}

func (r *rig) run(d *drawer, s *score) {
	for i, pattern := range r.pattern {
		copyDisk(r.live[i], pattern)
		copyDisk(r.before[i], pattern)
	}
	for _, device := range r.devices[:2] {
		args := []string{"pvcreate", "--pvmetadatacopies", d.one("1", "2")}
		for _, option := range []string{"dataalignment", "dataalignmentoffset", "metadatasize"} {
			if d.IntN(3) == 0 {
				args = append(args, "--"+option, d.value("pvcreate", definedOption{option, "Size"}))
			}
		}
		r.step(s, append(args, device))
	}
	r.step(s, append([]string{"vgcreate", "-s", d.one("64k", "128k", "128k", "384k"), "vg0"}, r.devices[:2+d.IntN(2)]...))
	if _, err := r.state().Group("vg0"); err == nil && d.IntN(2) == 0 {
		r.addForeign("vg0")
	}
	for _, name := range []string{"a", "b"} {
		r.step(s, []string{"lvcreate", "-an", "-n", name, "--addtag", d.one("t1", "t2"), "-i", d.one("1", "1", "2"),
			"-l", d.one("4", "7", "20", "40%FREE"), "vg0"})
	}
	d.backup = filepath.Join(r.dir, "saved")
	r.theirs("vgcfgbackup", "-f", d.backup, "vg0")
	for range 12 {
		r.state().offer(d)
		r.step(s, d.line(d.one(drawnCommands...)))
	}
}

// blockhouse runs Blockhouse's command, which finds the disks through lvm.conf as lvm2 does.
func (p *peer) blockhouse(args []string) (output string, code int) {
	var out bytes.Buffer
	a := &App{In: strings.NewReader(""), Out: &bytes.Buffer{}, Err: &out, Env: alone(p.dir, nil)}
	code = a.Run(p.t.Context(), args[0], args[1:])
	return out.String(), code
}

// step runs a command line with both programs, and continues from Blockhouse's result if that
// succeeded.
func (r *rig) step(s *score, args []string) {
	old := r.state()
	fail := func(format string, a ...any) {
		r.t.Fatalf("%q\n%s\nbefore:\n%s", args, fmt.Sprintf(format, a...), old.describe(old))
	}
	r.copyWritten(r.before, r.live)
	errs, theirCode := "", exitFailed
	if args[0] != "pvmove" { // lvm2 needs device-mapper for it
		_, errs, theirCode = r.theirs(args...)
	}
	theirs := r.state()
	r.copyWritten(r.live, r.before)

	reason, ourCode := r.blockhouse(args)
	ours := r.state()
	if name := r.damaged(old, ours, args[0] == "vgcfgrestore"); name != "" {
		fail("the content of %s has changed (exit %d: %s)", name, ourCode, reason)
	}
	if ourCode != 0 && theirCode == 0 {
		r.copyWritten(r.live, r.before)
		r.theirs(args...)
	}

	s.Lock()
	defer s.Unlock()
	switch lines := strings.Split(strings.TrimSpace(strings.TrimSuffix(reason,
		"  Run "+args[0]+" --help for its options.\n")), "\n"); {
	case ourCode != 0 && lines[0] == "":
		fail("exit %d without a reason", ourCode)
	case args[0] == "pvmove":
	case ourCode != 0 && theirCode != 0:
		s.bothRefused++
	case ourCode != 0:
		s.refusals[fmt.Sprintf("%s: %.70s", args[0],
			loopNumber.ReplaceAllString(strings.TrimSpace(lines[len(lines)-1]), "loopN"))]++
	case theirCode != 0 && acceptedEarlier(args, errs):
		s.legacy++
	case theirCode != 0:
		fail("Blockhouse succeeded, and lvm2 exited %d: %s", theirCode, errs)
	case args[0] == "vgcfgrestore" && strings.Count(ours.describe(old), " in vg") < strings.Count(old.describe(old),
		" in vg"):
		s.legacy++ // lvm2 leaves the newer metadata on a disk that is not in the backup
	case ours.describe(old) != theirs.describe(old):
		fail("the results differ in %s", differ(ours.describe(old), theirs.describe(old)))
	default:
		s.same++
	}
}

var loopNumber = regexp.MustCompile(`loop\d+`)

// diskState is the metadata on the disks of a rig.
type diskState struct {
	*groups.Inventory
	devices []string
}

func (r *rig) state() diskState {
	found, err := (&disks.Search{Named: r.devices}).Find()
	inv := groups.Scan(found, true)
	if err := errors.Join(err, inv.Close()); err != nil {
		r.t.Fatal(err)
	}
	return diskState{inv, r.devices}
}

// offer passes the existing objects to the drawer.
func (s diskState) offer(d *drawer) {
	d.groups, d.volumes, d.members, d.free, d.uuids = nil, nil, nil, nil, []string{strings.Repeat("u", 32)}
	for _, g := range s.Groups {
		d.groups = append(d.groups, g.Name)
		for _, v := range g.LVs {
			if len(v.Name) == 1 || d.rarely() {
				d.volumes = append(d.volumes, g.Name+"/"+v.Name)
			}
		}
	}
	for _, device := range s.devices {
		if p := s.PV(device); p != nil && p.Group != nil {
			d.members, d.uuids = append(d.members, device), append(d.uuids, p.Label.ID.String())
		} else {
			d.free = append(d.free, device)
		}
	}
}

// describe returns the state as text, without the random values. For a UUID, it shows only whether
// it is the same as in old.
func (s diskState) describe(old diskState) string {
	var b strings.Builder
	words := func(lists ...[]string) []string { // lvm2 writes WRITE_LOCKED for WRITE in a group with a system ID
		return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(strings.Join(slices.Concat(lists...), " "),
			meta.WriteLocked, meta.Write)))
	}
	for i, device := range s.devices {
		p, was := s.PV(device), old.PV(device)
		if p == nil {
			continue
		}
		fmt.Fprintf(&b, "disk %d: same %v, sector %d, data %d, boot %v,", i,
			was != nil && was.Label.ID == p.Label.ID, p.Label.Sector, p.Label.Data[0].Offset, p.Label.Boot)
		for _, c := range p.Copies {
			fmt.Fprintf(&b, " area %v %v", c.Area, c.Writes())
		}
		if m := p.Member; m != nil {
			fmt.Fprintf(&b, " in %s from %d has %d %v", p.Group.Name, m.Start, m.Extents, words(m.Status, m.Flags, m.Tags))
		}
		b.WriteString("\n")
	}
	for _, g := range s.Groups {
		_, err := old.Group(string(g.ID))
		fmt.Fprintf(&b, "group %s: same %v, %v %q extent %d, limits %d %d, %s, missing %d, %v\n",
			g.Name, err == nil, words(g.Status, g.Flags, g.Tags),
			g.SystemID, g.ExtentSize, g.MaxLV, g.MaxPV, orDefault(g.Policy, meta.Normal), len(g.Missing), g.Group.Check())
		for _, v := range slices.SortedFunc(slices.Values(g.LVs),
			func(a, b *meta.LV) int { return strings.Compare(a.Name, b.Name) }) {
			if segType(v) == "snapshot" { // lvm2 creates this link again whenever it reads the group
				continue
			}
			fmt.Fprintf(&b, "%s/%s: %d %v %s ahead %d,", g.Name, v.Name, v.Extents(), words(v.Status, v.Flags, v.Tags),
				orDefault(v.Policy, meta.Inherit), v.ReadAhead())
			shape := ""
			for _, seg := range v.Segments {
				if next := fmt.Sprintf("%s %dx%d", seg.Type, len(seg.Stripes), seg.StripeSize); next != shape {
					shape = next
					fmt.Fprintf(&b, " from %d %s", seg.Start, shape)
				}
			}
			b.WriteString("\n")
		}
	}
	return b.String()
}

// blocks returns the 4 KiB blocks of a volume from the content of the disks. It stops at a missing
// disk.
func (s diskState) blocks(content [][]byte, g *groups.Group, v *meta.LV) (blocks [][]byte) {
	unit := g.ExtentSize * meta.SectorSize
	for _, seg := range v.Segments {
		n, chunk := uint64(len(seg.Stripes)), max(seg.StripeSize*meta.SectorSize, 4096)
		for pos := uint64(0); n > 0 && pos+4096 <= seg.Extents*unit; pos += 4096 {
			stripe := seg.Stripes[pos/chunk%n]
			m := g.PV(stripe.On)
			disk := slices.Index(s.devices, g.Device(m))
			at := m.Start*meta.SectorSize + stripe.Extent*unit + pos/chunk/n*chunk + pos%chunk
			if disk < 0 || at+4096 > rigDisk {
				return blocks
			}
			blocks = append(blocks, content[disk][at:at+4096])
		}
	}
	return blocks
}

// damaged returns the name of a volume that exists in both states and whose content has changed.
// After a restore, a volume may be back at an earlier location, so only its former extents are
// compared.
func (r *rig) damaged(old, now diskState, restored bool) string {
	for _, g := range old.Groups {
		for _, v := range g.LVs {
			for _, h := range now.Groups {
				i := slices.IndexFunc(h.LVs, func(w *meta.LV) bool { return w.ID == v.ID })
				if i < 0 {
					continue
				}
				was, is := old.blocks(r.before, g, v), now.blocks(r.live, h, h.LVs[i])
				if restored {
					is = old.blocks(r.live, g, v)
				}
				if n := min(len(was), len(is)); !slices.EqualFunc(was[:n], is[:n], bytes.Equal) {
					return g.Name + "/" + v.Name
				}
			}
		}
	}
	return ""
}
