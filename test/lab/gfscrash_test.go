package lab

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// With errors=panic, a withdraw ends the guest and so fails the test.
const mountCrashed = "mkdir -p /mnt/g; mount -t gfs2 -o errors=panic /dev/ubda /mnt/g; cd /mnt/g\n"

// crashWorkload keeps deleted files open, and prints the name and the checksum of each file that it
// has synced.
const crashWorkload = `mkdir d{1..4} synced
for f in d{1..4}/{1..5}; do exec {fd}>$f; head -c $((RANDOM * 4)) /dev/urandom >&$fd; done
rm d?/*; sync
for ((i = 0; ; i++)); do
	head -c $((RANDOM * 2)) /dev/urandom >synced/$i; sync synced/$i; echo "$(md5sum synced/$i) ."
	exec {fd}>d1/open; rm d1/open; echo $i >&$fd; ((i % 2)) || exec {fd}>&-
done`

// fillAndEmpty fills and empties the filesystem until only the given number of inodes is left. The
// kernel reclaims deleted files in the background when it needs their space, and it searches each
// resource group for them only once in each mount.
const fillAndEmpty = `rm -r d? synced
for try in {1..20}; do
	dd if=/dev/zero of=fill bs=1M status=none 2>/dev/null || true; rm fill; sync; sleep 0.2
	left=$(df --output=iused . | tail -n 1); cd /; umount /mnt/g
	((left != %d)) || exit 0
	` + mountCrashed + `done
echo "$left inodes are left"; exit 1`

// TestRepairAfterACrash crashes a kernel that has deleted files open, repairs the filesystem, and
// lets the next kernel use all of its space. BLOCKHOUSE_PROVE sets the number of rounds.
func TestRepairAfterACrash(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	l := New(t)
	image := gfstest.Make(t, 80<<20, mkfs.Config{Journals: 1, JournalMB: 8, RGMB: 32})
	d := gfstest.Open(t, image)
	empty, err := fsck.Check(t.Context(), d, fsck.Config{})
	if err != nil {
		t.Fatal(err)
	}
	g := l.Boot(Config{Name: "crash", Timeout: 3 * time.Minute, Modules: []string{"gfs2"}, Disks: []string{image}})[0]
	random := rand.New(rand.NewPCG(uint64(testproc.Seed(t, 1)), 0))
	for round := range testproc.Count(t, 1) {
		workload, files := g.Start(mountCrashed+crashWorkload), 3+random.IntN(20)
		testwait.Until(t, "the workload has synced its files", 3*time.Minute, func() bool {
			return strings.Count(workload.Output(), " .\n") >= files
		})
		if err := g.Kill(); err != nil {
			t.Fatal(err)
		}
		output := workload.Output()
		sums := strings.ReplaceAll(output[:strings.LastIndex(output, " .\n")+3], " .\n", "\n")

		res, err := fsck.Check(t.Context(), d, fsck.Config{Repair: true, Report: func(problem string) {
			t.Errorf("round %d: the repair has changed a sound filesystem: %s", round, problem)
		}})
		if err != nil || res.Replayed != 1 {
			t.Fatalf("round %d: %+v, %v", round, res, err)
		}

		g = g.Reboot()
		g.MustRun(fmt.Sprintf("%smd5sum --strict --quiet -c <<'END'\n%sEND\n"+fillAndEmpty, mountCrashed, sums, empty.Inodes))
		gfstest.FsckClean(t, image)
	}
}
