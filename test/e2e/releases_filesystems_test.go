package e2e

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// storedFilesystems describes the archive that storeFilesystems writes.
type storedFilesystems struct {
	stored
	// Contents maps each volume to its SHA-256.
	Contents map[string]string `json:"contents"`
}

// releaseFileText is the content of a file in the managed filesystem and of a file in the share.
const releaseFileText = "a kernel wrote this file through the release"

// TestReleasedFilesystems opens a cluster in which a release has created a managed GFS2 filesystem
// and a share, and a real kernel has written to both. Only the storage node n1 is started. The host
// n2 stays down, because it would mount the filesystems on the machine that runs the test.
func TestReleasedFilesystems(t *testing.T) {
	eachArchiveOfFormat3(t, "filesystems", storeFilesystems, func(t *testing.T, name string) {
		var want storedFilesystems
		readJSON(t, name+".json", &want)
		bin := cluster.Bin(t)
		c := filesystemNodes(t, want.stored)
		n1 := c.Nodes[0]
		unpackSparse(t, name+".tar.gz", c.Dir)
		adjustableClocks(t, n1)(time.Until(want.now()).Round(time.Second), n1)
		n1.Start()
		if want.Format < clusterformat.Oldest {
			admOn(t, n1, "upgrade", "run", "--stopped", "n2")
		}
		c.Leader()
		for volume, sum := range want.Contents {
			checkContents(t, c, volume, sum)
		}
		checkLists(t, n1, want.Lists)

		var image bytes.Buffer
		exportVolume(t, c, "shared", func() io.Writer { image.Reset(); return &image })
		if !bytes.Contains(image.Bytes(), []byte(releaseFileText)) {
			t.Error("the managed filesystem does not contain its file")
		}
		f := fileTools{t, bin, t.TempDir()}
		f.write("shared.img", image.Bytes())
		f.run(0, "clusteradm compat fsck-gfs -n shared.img")

		// A rotation decrypts every stored secret, including the password hash of the share's user.
		admOn(t, n1, "cluster", "rotate-keys", "--yes", "--without", "n2")
		waitKeys(t, c, n1, "the rotation is done", done)
	})
}

// filesystemNodes prepares the storage node n1 and the host n2.
func filesystemNodes(t *testing.T, s stored) *cluster.Cluster {
	t.Helper()
	c := releaseNodes(t, s)
	c.Scrap(c.Nodes[2])
	c.Nodes[0].WriteConfig("[roles]\nhost = false")
	c.Nodes[1].WriteConfig("[roles]\nstorage = false\nvoter = false\nhost = true\n[iscsi]\ninitiator_name = \"iqn.2026-11.test:n2\"")
	return c
}

// storeFilesystems writes the archive that TestReleasedFilesystems opens. Both nodes run in one
// guest, so that the cluster records only loopback addresses.
func storeFilesystems(t *testing.T, r release.Release, name string) {
	testproc.Need(t, "iscsid", "multipathd", "udevadm", "mkfs.xfs", "rpc.nfsd", "smbd")
	programs := r.Bin(t)
	s := storedFilesystems{Contents: map[string]string{}}
	s.Format, s.Network = r.Format, fmt.Sprint("127.202.", 85+slices.Index(release.All(t), r))
	c := filesystemNodes(t, s.stored)
	n1 := c.Nodes[0]
	runFilesystemsInGuest(t, c, programs)

	n1.Programs = programs
	n1.Start()
	c.Leader()
	s.Lists = recordLists(t, n1, map[string]string{
		"volume list":      "name uuid size block_size replicas reserved",
		"target list":      "iqn tid addresses",
		"fs list":          "name volume table device mount options size volume_size replicas journals",
		"share list":       "name comment service volume address nfs nfs3 smb allow quota guest admins smb_networks smb_encrypt",
		"share user list":  "name uid groups smb quota",
		"share group list": "name gid members",
		"service list":     "name resources policy",
	})
	volumes, err := api.Get[api.List[api.Volume]](t.Context(), n1.API(), api.PathVolumes)
	if err != nil {
		t.Fatal(err)
	}
	n1.Stop()
	for _, v := range volumes.Items {
		f := fileTools{t: t, dir: filepath.Join(n1.Dir, "data", "volumes")}
		if !strings.Contains(f.read(v.UUID+".img"), releaseFileText) {
			t.Fatalf("the file is not on volume %s", v.Name)
		}
		s.Contents[v.Name] = f.sum(v.UUID + ".img")
	}
	s.Made = time.Now().UTC().Truncate(time.Second)
	writeRecord(t, name+".json", s)
	packSparse(t, name+".tar.gz", c.Dir, "n1/data", "n2/data")
}

// runFilesystemsInGuest runs the nodes of c in a guest, creates the filesystem and the share there,
// and moves the data directories back to c.
func runFilesystemsInGuest(t *testing.T, c *cluster.Cluster, programs string) {
	t.Cleanup(lab.Clean)
	l := lab.New(t)
	for _, n := range c.Nodes {
		conf := strings.NewReplacer(n.Dir, "/var/lib/"+n.Name, n.Run, "/run/"+n.Name, `"normal"`, `"wan"`, `"debug"`, `"info"`).
			Replace(fileTools{t: t, dir: n.Dir}.read("clusterd.toml"))
		if err := os.WriteFile(filepath.Join(l.Share, n.Name+".toml"), []byte(conf+"[lease]\nttl = \"30s\"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := exec.CommandContext(t.Context(), "cp", "-r", programs+"/.", l.Share+"/bin").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	g := l.Boot(lab.Config{Name: "guest", MemMB: 1536, Nice: -5, Timeout: 10 * time.Minute, Lifetime: time.Hour,
		Modules: []string{"gfs2", "dm_multipath", "dm_service_time", "nfsd", "ipvlan", "tcp_diag", "loop", "dm_snapshot"},
		Links:   []lab.Link{{Bridge: l.Bridge("192.0.2.254/24"), CIDR: "192.0.2.1/24"}}})[0]
	g.StartInitiator("iqn.2026-11.test:n2")
	g.StartMultipath()
	g.MustRun("mount --make-rshared /")
	var daemons []*lab.Cmd
	for _, n := range c.Nodes {
		daemons = append(daemons, g.Start("mkdir -p /var/lib/"+n.Name+"; exec clusterd --config /lab/"+n.Name+".toml"))
	}
	run := func(script string) {
		t.Helper()
		t.Log(script)
		if out, err := g.Run("export BLOCKHOUSE_SOCKET=/run/n1/clusterd.sock\n" + script); err != nil {
			t.Fatalf("%v\n%s\nn1:\n%s\nn2:\n%s", err, out, daemons[0].Output(), daemons[1].Output())
		}
	}
	run(`until [ -S /run/n1/clusterd.sock -a -S /run/n2/clusterd.sock ]; do sleep 1; done
clusteradm init demo --timeout 5m; umask 077; clusteradm token create -q >/root/token; echo '` + releasePassphrase + `' >/root/password
clusteradm --socket /run/n2/clusterd.sock join ` + c.Nodes[0].IP + ` --token-file /root/token --timeout 5m
until clusteradm node list | grep '^n2 *online'; do sleep 1; done`)
	run(`clusteradm fs create shared --size 60M --mount /srv/shared --hosts n2 --options noatime,acl --timeout 5m
mkdir /srv/shared/dir; echo '` + releaseFileText + `' >/srv/shared/dir/file; umount /srv/shared`)
	run(`clusteradm share group create staff --gid 3000
clusteradm share user create clerk --uid 1001 --groups staff --quota 50M --password-file /root/password
clusteradm share user create boss --uid 900 --no-password
clusteradm share create office --size 512M --nodes n2 --ip 192.0.2.60/24 --nfs 192.0.2.0/24:rw --smb \
	--allow clerk:rw,boss:rw,@staff:ro --admins boss --smb-networks 192.0.2.0/25 --smb-encrypt --quota 100M --comment Büro --timeout 5m
echo '` + releaseFileText + `' >/srv/blockhouse-nas/office/shares/office/file
clusteradm service stop office --timeout 5m
while grep blockhouse-nas/office /proc/mounts; do sleep 1; done`)
	// The target has no LUN, so no node takes its address on the machine that opens the archive.
	run(`ip address add 198.51.100.1/24 dev "$(ip -o address show to 192.0.2.1 | cut -d' ' -f2)"
clusteradm target create vms --address 198.51.100.50/24 --timeout 5m`)
	for _, d := range slices.Backward(daemons) {
		if err := d.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		if out, err := d.Wait(5 * time.Minute); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	run("tar --create --sparse --gzip --file /lab/data.tar.gz --directory /var/lib n1/data n2/data")
	unpackSparse(t, filepath.Join(l.Share, "data.tar.gz"), c.Dir)
}
