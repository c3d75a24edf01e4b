package e2e

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// listVolumes prints the stored facts of the logical volumes.
const listVolumes = "clusteradm lv list --noheadings --units b --separator , -o vg_name,vg_uuid,vg_tags,lv_name,lv_uuid,lv_size,seg_count"

// TestReleasedFiles opens the files and disks that the tools of each release wrote without a cluster.
func TestReleasedFiles(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	t.Parallel()
	if *keepRelease != "" {
		storeFiles(t, release.Find(t, *keepRelease))
	}
	release.Each(t, func(t *testing.T, r release.Release) {
		f := fileTools{t, cluster.Bin(t), t.TempDir()}
		unpack(t, filesArchive(r), f.dir)
		matches := func(command, pattern string) {
			t.Helper()
			if out := f.run(0, command); !regexp.MustCompile(pattern).MatchString(out) {
				t.Errorf("%s prints %q, which does not match %q", command, out, pattern)
			}
		}
		same := func(what, got, file string) {
			t.Helper()
			if want := f.read(file); got != want {
				t.Errorf("%s: got %q, want %q", what, got, want)
			}
		}

		matches("clusteradm sbd -d sbd list", `(?m)^0\s+n2\s+test\s+n1`)
		matches("clusteradm sbd -d sbd dump", `msgwait\)\s*: 14`)
		f.run(0, "clusteradm fs restoremeta gfs.meta restored.img")
		f.run(0, "clusteradm compat fsck-gfs -n restored.img")
		if r.Format < 2 {
			return
		}

		f.run(0, "clusteradm compat fsck-gfs -n gfs.img")
		f.run(0, "clusteradm compat fsck-gfs --undo-from gfs.undo gfs.img")
		same("the filesystem after the undo", f.sum("gfs.img"), "damaged.sha256")
		if r.Format >= 4 { // version 2 of the undo file also records what the repair has written
			f.run(0, "clusteradm fs edit gfs.img root di_nlink=5")
			f.write("changed.sha256", []byte(f.sum("gfs.img")))
			f.run(16, "clusteradm compat fsck-gfs --undo-from gfs.undo gfs.img")
			same("the changed filesystem after the refused undo", f.sum("gfs.img"), "changed.sha256")
		}

		same("the logical volumes", f.run(0, listVolumes), "volumes.txt")
		f.run(0, "clusteradm lv remove -y vg0/plain")
		f.run(0, "clusteradm vg restore -f vg0.backup vg0")
		same("the logical volumes of the backup", f.run(0, listVolumes), "volumes.txt")
	})
}

func filesArchive(r release.Release) string {
	return filepath.Join(releases, "files", r.Version+".tar.gz")
}

// storeFiles creates the files with the binaries of a release, and archives them.
func storeFiles(t *testing.T, r release.Release) {
	refuseToReplace(t, filesArchive(r))
	f := fileTools{t, r.Bin(t), t.TempDir()}
	f.write("sbd", make([]byte, 4<<20))
	f.run(0, "clusteradm sbd -d sbd create --msgwait 14 --yes")
	f.run(0, "clusteradm sbd -d sbd allocate n2")
	f.run(0, "clusteradm sbd -d sbd message n2 test --node n1")
	f.write("gfs.img", make([]byte, 48<<20))
	f.run(0, "mkfs-gfs -O -q -p lock_nolock -j 1 -J 8 gfs.img")
	f.run(0, "clusteradm fs savemeta gfs.img gfs.meta")
	keep := []string{"sbd", "gfs.meta"}

	if r.Format >= 2 {
		f.run(0, "clusteradm fs edit gfs.img root di_nlink=7 di_entries=9")
		f.write("damaged.sha256", []byte(f.sum("gfs.img")))
		f.run(1, "clusteradm compat fsck-gfs -y --undo gfs.undo gfs.img")

		f.write("pv1.img", make([]byte, 8<<20))
		f.write("pv2.img", make([]byte, 8<<20))
		f.run(0, "clusteradm vg create -s 1m --addtag stored vg0 DIR/pv1.img DIR/pv2.img")
		f.run(0, "clusteradm lv create -i 2 -I 64k --size 4m --name stripes vg0")
		f.run(0, "clusteradm lv create --size 2m --name plain vg0")
		f.run(0, "clusteradm vg backup -f vg0.backup vg0")
		f.write("volumes.txt", []byte(f.run(0, listVolumes)))
		keep = slices.Concat(keep, []string{"gfs.img", "gfs.undo", "damaged.sha256", "pv1.img", "pv2.img", "vg0.backup",
			"volumes.txt"})
	}
	if err := pack(filesArchive(r), f.dir, keep...); err != nil {
		t.Fatal(err)
	}
}

// fileTools runs the binaries in bin on the files in dir.
type fileTools struct {
	t        *testing.T
	bin, dir string
}

// run runs a command line, checks its exit status, and returns its standard output. DIR in the
// line stands for the directory of the files.
func (f fileTools) run(status int, line string) string {
	f.t.Helper()
	f.write("lvm.conf", fmt.Appendf(nil, "global { locking_dir = %q }\n", filepath.Join(f.dir, "lock")))
	args := strings.Fields(line)
	for i := range args {
		args[i] = strings.Replace(args[i], "DIR", f.dir, 1)
	}
	var stderr strings.Builder
	cmd := exec.CommandContext(f.t.Context(), filepath.Join(f.bin, args[0]), args[1:]...)
	cmd.Dir, cmd.Stderr = f.dir, &stderr
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(f.dir, "none"), "LVM_SYSTEM_DIR="+f.dir,
		"BLOCKHOUSE_LVM_DEVICES="+filepath.Join(f.dir, "pv1.img")+","+filepath.Join(f.dir, "pv2.img"))
	out, err := cmd.Output()
	if cmd.ProcessState.ExitCode() != status {
		f.t.Fatalf("%s: %v, want exit status %d\n%s%s", line, err, status, out, &stderr)
	}
	return string(out)
}

func (f fileTools) write(name string, data []byte) {
	f.t.Helper()
	if err := os.WriteFile(filepath.Join(f.dir, name), data, 0o600); err != nil {
		f.t.Fatal(err)
	}
}

func (f fileTools) read(name string) string {
	f.t.Helper()
	data, err := os.ReadFile(filepath.Join(f.dir, name))
	if err != nil {
		f.t.Fatal(err)
	}
	return string(data)
}

func (f fileTools) sum(name string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(f.read(name))))
}
