//go:build kubernetes

package test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// kubeData holds the files of the tests with Kubernetes.
const kubeData = "csi/test/testdata/kubernetes/"

// nodeNames has the names of the Kubernetes nodes.
var nodeNames = []string{"worker1", "worker2"}

// kubeCluster is Kubernetes with two nodes and the Helm chart, next to a storage cluster of three
// nodes. Its network namespace has no route to the outside. "make csi-kubernetes" provides the programs.
type kubeCluster struct {
	*kubeAdmin
	lab     *lab.Lab
	storage *cluster.Cluster
	nodes   map[string]*lab.Guest
}

// newKubeCluster returns a cluster whose driver is ready.
func newKubeCluster(t *testing.T) *kubeCluster {
	began := time.Now()
	k := &kubeCluster{lab: lab.New(t), nodes: map[string]*lab.Guest{}}
	bridge, hub := k.lab.Bridge("10.99.0.1/24"), k.lab.Net.Hub()
	storageIPs := []string{bridge.IP(), "10.99.0.2", "10.99.0.3"}
	for _, ip := range []string{storageIPs[1], storageIPs[2], apiServerIP} {
		must(t, errOf(hub.Run("ip", "addr", "add", ip+"/24", "dev", bridge.Hub().Dev)))
	}
	writeImages(t, k.lab.Share)
	k.storage = cluster.New(t, len(storageIPs), cluster.Within(hub, storageIPs...), longLeases).Up()
	k.kubeAdmin = startControlPlane(t, hub, nodeNames)
	k.bootNodes(lab.Link{Bridge: bridge})
	t.Cleanup(k.saveState)
	k.installChart()
	t.Logf("the cluster was ready after %v", time.Since(began).Round(time.Second))
	return k
}

// bootNodes boots a machine for each node on the bridge of link, and starts containerd and the kubelet.
func (k *kubeCluster) bootNodes(link lab.Link) {
	t := k.t
	testproc.Need(t, "systemctl", "iscsid", "multipathd", "mkfs.ext4", "mkfs.xfs", "ssh-keygen")
	for _, name := range []string{"kubelet", "containerd", "containerd-shim-runc-v2", "ctr", "crun", "dropbear", "ptp", "host-local", "loopback"} {
		installProgram(t, name, filepath.Join(k.lab.Share, "bin", name))
	}
	output(t, "cp", kubeData+"node.sh", k.lab.Share)
	output(t, "cp", "-r", os.Getenv("NODE_LIBRARIES"), filepath.Join(k.lab.Share, "lib"))
	k.sh("mkdir ~/.ssh; ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cp ~/.ssh/id_ed25519.pub '" + k.lab.Share + "'")
	var configs []lab.Config
	for i, name := range nodeNames {
		k.writeKubeconfig(k.lab.Share, name)
		link.CIDR = guestAddress(i) + "/24"
		c := lab.Config{Name: name, Systemd: true, MemMB: 3072, Timeout: podPatience, Lifetime: 24 * time.Hour, Links: []lab.Link{link}}
		for _, disk := range []string{"root", "containerd", "kubelet"} {
			path := filepath.Join(t.TempDir(), disk)
			output(t, "mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", path, "4G")
			c.Disks = append(c.Disks, path)
		}
		configs = append(configs, c)
	}
	var setups []*lab.Cmd
	for i, g := range k.lab.Boot(configs...) {
		pods := fmt.Sprintf("10.97.%d.0/24", i)
		k.sh("ip route add " + pods + " via " + guestAddress(i))
		k.nodes[g.Name()] = g
		setups = append(setups, g.Start("bash -eu /lab/node.sh "+guestAddress(i)+" "+pods))
	}
	for i, c := range setups {
		must(t, errOf(c.Wait(podPatience)))
		k.awaitCondition("node/"+nodeNames[i], "create")
	}
	k.awaitCondition("node --all", "condition=Ready")
}

// installChart follows the manual. A second replica of the controller would only slow the nodes down.
func (k *kubeCluster) installChart() {
	testproc.Need(k.t, "helm")
	administer(k.t, k.storage, "tenant create k8s "+k.dir+"/k8s.token --quota 100G")
	k.sh("kubectl -n kube-system create secret generic blockhouse-csi --from-file token=$HOME/k8s.token")
	k.sh(fmt.Sprintf("helm install -n kube-system blockhouse-csi %s --set image=%s/blockhouse-csi:lab,sidecarRepository=%[2]s "+
		"--set snapshots=true,controller.replicas=1", chartDir, localRepository))
	k.awaitDriver()
}

// awaitDriver waits until the driver's pods are current and ready, and both kubelets have registered it.
func (k *kubeCluster) awaitDriver() {
	k.t.Helper()
	for _, object := range []string{"daemonset/blockhouse-csi-node", "deployment/blockhouse-csi-controller"} {
		k.sh(fmt.Sprintf("kubectl -n kube-system rollout status --timeout %v %s", podPatience, object))
	}
	k.awaitField("csinode --all", ".spec.drivers[0].name", "csi.blockhouse.io")
}

// onNode runs a script as root on a node.
func (k *kubeCluster) onNode(name, script string) string {
	k.t.Helper()
	out, err := k.nodes[name].Run(script)
	if err != nil {
		k.t.Fatalf("%s: %s: %v\n%s", name, script, err, out)
	}
	return strings.TrimSpace(out)
}

// driverLogs returns the logs of all containers in the driver's current pods.
func (k *kubeCluster) driverLogs() (string, error) {
	return k.run("kubectl -n kube-system logs -l app.kubernetes.io/name=blockhouse-csi --all-containers --prefix --tail -1")
}

// saveState adds the events, the objects and the driver's logs to the artifacts of a failed test.
func (k *kubeCluster) saveState() {
	if !k.t.Failed() {
		return
	}
	objects, objectsErr := k.run("kubectl get -A -o wide node,pod,pvc,pv,volumeattachment,event")
	logs, logsErr := k.driverLogs()
	must(k.t, os.WriteFile(filepath.Join(k.lab.Artefacts, "kubernetes.txt"),
		fmt.Appendln(nil, objects, objectsErr, "\n", logs, logsErr), 0o644))
}

// nodeTraces lists what a volume leaves on a node while it is staged or published.
const nodeTraces = `set +e
ls -d /sys/class/iscsi_session/* /sys/block/dm-* /sys/block/loop*/loop 2>/dev/null
find /etc/iscsi/nodes /var/lib/iscsi/nodes -type f 2>/dev/null
grep 'kubernetes.io[/~]csi' /proc/mounts; true`

// expectClean waits until the deleted claims have left nothing in Kubernetes, on its nodes or in the
// storage cluster. It also checks that the sidecars had all permissions that they needed.
func (k *kubeCluster) expectClean() {
	k.t.Helper()
	k.awaitNone("pv,volumeattachment,volumesnapshotcontent")
	k.until(func() error { return count(k.t, k.storage, api.PathVolumes, 0) })
	for _, name := range nodeNames {
		k.until(func() error {
			if left := k.onNode(name, nodeTraces); left != "" {
				return fmt.Errorf("left on %s:\n%s", name, left)
			}
			return nil
		})
	}
	logs, err := k.driverLogs()
	must(k.t, err)
	if line := regexp.MustCompile(`.*is forbidden: User .*`).FindString(logs); line != "" {
		k.t.Fatalf("the chart lacks a permission: %s", line)
	}
}
