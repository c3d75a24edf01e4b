package packaging

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// portable lists the packages whose bytes must be the same on every architecture.
var portable = strings.Fields(`./scsi ./iscsi ./isns/wire ./dlm/wire ./block/replica/wire ./gfs/ondisk
	./clvm/ondisk ./clvm/text ./clvm/meta ./block/crypt`)

// TestCodecsOnARM64 runs the unit tier of the codecs and of the encryption under qemu-user.
func TestCodecsOnARM64(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "qemu-aarch64")
	t.Log(must(t, `BLOCKHOUSE_TIER=unit BLOCKHOUSE_PROVE= CGO_ENABLED=0 GOARCH=arm64 \
	go test -vet=off -count=1 -timeout 40m -exec qemu-aarch64 "$@"`, portable...))
}

// TestPackagesForARM64 builds both packages as a user does, and starts their binaries under qemu-user.
// It builds a copy of the tree, because other tests use bin/.
func TestPackagesForARM64(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "qemu-aarch64", "make")
	recorder, tree := buildRecorder(t), t.TempDir()
	must(t, `tar -c --exclude={./.git,./.cache,./bin,./dist,node_modules} . | tar -C "$1" -x
MAKEFLAGS= make -C "$1" deb rpm ARCH=arm64 VERSION=9.0.0`, tree)
	deb, rpmFile := tree+"/dist/blockhouse_9.0.0_arm64.deb", tree+"/dist/blockhouse-9.0.0-1.aarch64.rpm"
	if got := must(t, `dpkg-deb -f "$1" Architecture; rpm --dbpath "$3" -qp --qf '%{ARCH}' "$2"`,
		deb, rpmFile, t.TempDir()); got != "arm64\naarch64" {
		t.Errorf("the packages have the architectures %q", got)
	}
	for file, install := range map[string]string{deb: dpkg + `--force-architecture -i "$2"`, rpmFile: rpm + `--ignorearch -i "$2"`} {
		r := newRoot(t, recorder)
		r.run(install, file)
		out := r.run(`cd "$1/usr/sbin"; qemu-aarch64 clusterd --version; qemu-aarch64 clusteradm --help
truncate -s 300M "$1/image"
qemu-aarch64 mkfs-gfs -p lock_nolock -j 1 -O "$1/image"
"$2/bin/fsck-gfs" -n "$1/image" # this machine reads what arm64 has written`, tree).output
		if !strings.Contains(out, "9.0.0") {
			t.Errorf("%s has another version:\n%s", file, out)
		}
	}
}
