package test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// runPlugin runs the node plugin as its pod does: in a mount namespace whose root has only the
// binary, and the host's root with bidirectional propagation. Without systemd, the plugin also gets a
// cgroup. The script restarts a plugin that is killed.
const runPlugin = `mount --make-rshared /
mkdir -p /pod /tmp/wrappers /run/kubelet
mount -t tmpfs pod /pod; mount --make-unbindable /pod
mkdir /pod/host /pod/csi; cp /lab/bin/blockhouse-csi /pod/
if ! test -d /run/systemd/system; then
	mountpoint -q /sys/fs/cgroup || mount -t cgroup2 cgroup2 /sys/fs/cgroup
	mkdir /sys/fs/cgroup/pod
fi
touch /run/plugin.flags
while :; do
	unshare -m --propagation unchanged sh -c 'mount --make-unbindable /pod; mount --rbind / /pod/host; echo $$ >/run/plugin.pid
		test -d /sys/fs/cgroup/pod && echo $$ >/sys/fs/cgroup/pod/cgroup.procs
		PATH=/tmp/wrappers:$PATH exec chroot /pod /blockhouse-csi node --name $(hostname) $(cat /run/plugin.flags)' ||
		test $? = 137 || break
done >/lab/$(hostname).log 2>&1 &
until test -S /pod/csi/csi.sock; do kill -0 $!; sleep 0.2; done`

// traces lists everything that a staged volume creates on a node.
const traces = `set +e
ls -d /sys/class/iscsi_session/* /sys/block/dm-* /sys/block/loop*/loop /run/blockhouse-disks/* 2>/dev/null
find /etc/iscsi/nodes /etc/iscsi/ifaces /var/lib/iscsi/{nodes,ifaces} /etc/multipath/conf.d /run/kubelet -type f 2>/dev/null
grep /run/kubelet /proc/mounts; true`

// site is a storage cluster and the guests that act as Kubernetes nodes.
type site struct {
	*lab.Lab
	t          *testing.T
	bridge     *testnet.Bridge
	cluster    *cluster.Cluster
	controller *sidecar
	nodes      []*kubelet
}

// kubelet calls the node plugin of a guest as the kubelet does.
type kubelet struct {
	*lab.Guest
	csi.NodeClient
	t           *testing.T
	controller  *sidecar
	id, clean   string // clean is the output of traces without volumes
	attachments map[*claim]map[string]string
}

// newSite boots n guests, in whose node plugins the given safety rule, if any, is off.
func newSite(t *testing.T, n int, off mutation.Rule) *site {
	t.Helper()
	return newSiteWithStorage(t, n, 1, off)
}

// newSiteWithStorage is like newSite, with the given number of storage nodes.
func newSiteWithStorage(t *testing.T, n, storageNodes int, off mutation.Rule) *site {
	t.Helper()
	testproc.Need(t, "iscsid", "iscsiadm", "multipathd", "udevadm", "mkfs.ext4", "mkfs.xfs", "blkid", "unshare")
	s := &site{Lab: lab.New(t), t: t}
	binary := driver(t)
	if off != "" {
		binary = build(t, "mutated", "./cmd/blockhouse-csi", "mutations", "invariants")
	}
	s.install(binary, "blockhouse-csi")
	s.install(build(t, "labcsi", "./test/cmd/labcsi"), "labcsi")
	s.bridge = s.Bridge("10.99.0.1/24")
	ips := []string{s.bridge.IP()}
	for i := 1; i < storageNodes; i++ {
		ips = append(ips, fmt.Sprint("10.99.0.", 1+i))
		must(t, errOf(s.Net.Hub().Run("ip", "addr", "add", ips[i]+"/24", "dev", s.bridge.Hub().Dev)))
	}
	s.cluster = cluster.New(t, storageNodes, cluster.Within(s.Net.Hub(), ips...), longLeases).Up()
	s.controller = startController(t, s.cluster, s.Net.Hub())
	var configs []lab.Config
	for i := range n {
		configs = append(configs, lab.Config{Name: fmt.Sprint("worker", i+1), Lifetime: 12 * time.Hour,
			Links:   []lab.Link{{Bridge: s.bridge, CIDR: guestAddress(i) + "/24"}},
			Modules: []string{"dm_multipath", "dm_service_time", "dm_snapshot", "loop"}})
	}
	for i, g := range s.Boot(configs...) {
		g.StartInitiator("iqn.1993-08.org.debian:01:" + g.Name())
		g.StartMultipath()
		s.nodes = append(s.nodes, s.startPlugin(g, i, off))
	}
	return s
}

// pluginPort is the TCP port through which a test calls the node plugin of a guest.
const pluginPort = "7000"

func guestAddress(i int) string { return fmt.Sprint("10.99.0.", 11+i) }

func (s *site) install(binary, name string) {
	b, err := os.ReadFile(binary)
	must(s.t, errors.Join(err, os.WriteFile(filepath.Join(s.Share, "bin", name), b, 0o755)))
}

func (s *site) startPlugin(g *lab.Guest, i int, off mutation.Rule) *kubelet {
	s.t.Cleanup(func() {
		log, err := os.ReadFile(filepath.Join(s.Share, g.Name()+".log"))
		must(s.t, errors.Join(err, os.WriteFile(filepath.Join(s.Artefacts, g.Name()+"-plugin.log"), log, 0o644)))
	})
	address := guestAddress(i) + ":" + pluginPort
	g.MustRun(fmt.Sprintf("export %s=%s\n%s\nlabcsi forward %s /pod/csi/csi.sock >/dev/null 2>&1 &",
		testproc.MutationEnv, off, runPlugin, address))
	k := &kubelet{Guest: g, t: s.t, controller: s.controller, clean: g.MustRun(traces),
		attachments: map[*claim]map[string]string{}}
	k.NodeClient = csi.NewNodeClient(connect(s.t, func(ctx context.Context, _ string) (net.Conn, error) {
		return s.Net.Hub().Dial(ctx, "tcp", address)
	}))
	info, err := k.NodeGetInfo(s.t.Context(), &csi.NodeGetInfoRequest{})
	must(s.t, err)
	k.id = info.NodeId
	return k
}

func (k *kubelet) awaitClean(t testing.TB) {
	t.Helper()
	testwait.Until(t, "the node is clean", patience, func() error {
		if now, err := k.Run(traces); err != nil || now != k.clean {
			return errors.Join(err, fmt.Errorf("left on %s:\n%s", k.Name(), now))
		}
		return nil
	})
}

func (v *claim) staging() string { return "/run/kubelet/" + v.name + ".staging" }
func (v *claim) target() string  { return "/run/kubelet/" + v.name }

// file returns the path at which a pod keeps its data.
func (v *claim) file() string {
	if v.capability.GetBlock() != nil {
		return v.target()
	}
	return v.target() + "/device" // unstaging must not mistake this file for a block volume's
}

func (k *kubelet) attach(v *claim) (err error) {
	k.attachments[v], err = k.controller.attach(v, k.id)
	return err
}

func (k *kubelet) stage(v *claim) error {
	return errOf(k.NodeStageVolume(k.t.Context(), &csi.NodeStageVolumeRequest{VolumeId: v.id,
		StagingTargetPath: v.staging(), VolumeCapability: v.capability, PublishContext: k.attachments[v]}))
}

func (k *kubelet) publish(v *claim, target string, readOnly bool) error {
	return errOf(k.NodePublishVolume(k.t.Context(), &csi.NodePublishVolumeRequest{VolumeId: v.id, TargetPath: target,
		Readonly: readOnly, StagingTargetPath: v.staging(), VolumeCapability: v.capability, PublishContext: k.attachments[v]}))
}

func (k *kubelet) unpublish(v *claim, target string) error {
	return errOf(k.NodeUnpublishVolume(k.t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: v.id, TargetPath: target}))
}

func (k *kubelet) unstage(v *claim) error {
	return errOf(k.NodeUnstageVolume(k.t.Context(),
		&csi.NodeUnstageVolumeRequest{VolumeId: v.id, StagingTargetPath: v.staging()}))
}

func (k *kubelet) expand(v *claim) error {
	return errOf(k.NodeExpandVolume(k.t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: v.id, VolumePath: v.target()}))
}

// use makes all calls that precede the start of a pod.
func (k *kubelet) use(v *claim) {
	k.t.Helper()
	must(k.t, k.attach(v))
	must(k.t, k.stage(v))
	must(k.t, k.publish(v, v.target(), false))
}

// release makes all calls that follow the deletion of a pod.
func (k *kubelet) release(v *claim) {
	k.t.Helper()
	must(k.t, k.unpublish(v, v.target()))
	must(k.t, k.unstage(v))
	must(k.t, k.controller.detach(v, k.id))
}
