//go:build kubernetes

package test

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestKubernetesManual checks with real pods what the manual promises, as far as Kubernetes' storage
// suite does not cover it.
func TestKubernetesManual(t *testing.T) {
	testproc.Need(t, "lvm", "losetup", "fsfreeze")
	k := newKubeCluster(t)
	k.checkManifests()
	k.startExample()
	k.exceedQuota()
	k.upgradeWhileFrozen()
	k.replaceFromSnapshot()
	k.moveVolumeGroup()
	k.expectClean()
	k.sh("helm uninstall --wait -n kube-system blockhouse-csi")
}

const (
	fromSnapshot = "dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: nightly}"
	asFilesystem = "volumeMounts: [{name: data, mountPath: /data}]"
	asDevice     = "volumeDevices: [{name: data, devicePath: /dev/data}]"
)

// claim creates a ReadWriteOnce claim with additional fields.
func (k *kubeCluster) claim(name, capacity, fields string) {
	k.t.Helper()
	k.create("v1", "PersistentVolumeClaim", name, "spec: {storageClassName: blockhouse, accessModes: [ReadWriteOnce], "+
		"resources: {requests: {storage: "+capacity+"}}, "+fields+"}")
}

func (k *kubeCluster) resize(claim, capacity string) {
	k.t.Helper()
	k.sh(fmt.Sprintf(`kubectl patch pvc %s -p '{"spec": {"resources": {"requests": {"storage": %q}}}}'`, claim, capacity))
}

// createPod creates an idle pod that uses a claim on a node, either asFilesystem or asDevice. Its fsGroup
// makes the kubelet write to a filesystem.
func (k *kubeCluster) createPod(name, node, claim, use string) {
	k.t.Helper()
	k.create("v1", "Pod", name, fmt.Sprintf(`spec:
  nodeSelector: {kubernetes.io/hostname: %s}
  securityContext: {fsGroup: 2000}
  terminationGracePeriodSeconds: 1
  containers: [{name: idle, image: %s/pause:lab, %s}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: %s}}]`, node, localRepository, use, claim))
}

// startPod is like createPod, but waits until the pod runs.
func (k *kubeCluster) startPod(name, node, claim, use string) {
	k.t.Helper()
	k.createPod(name, node, claim, use)
	k.awaitCondition("pod/"+name, "condition=Ready")
}

func otherNode(name string) string {
	if name == nodeNames[0] {
		return nodeNames[1]
	}
	return nodeNames[0]
}

func (k *kubeCluster) checkManifests() {
	k.sh(`packaging/kubernetes/render | diff - packaging/kubernetes/blockhouse-csi.yaml
kubectl apply --dry-run=server -f packaging/kubernetes/blockhouse-csi.yaml
helm lint --strict ` + chartDir + ` --set image=test,sidecarRepository=test`)
}

// startExample starts the example of the manual.
func (k *kubeCluster) startExample() {
	k.sh("sed 's|image: .*|image: " + localRepository + "/" + busyboxImage + "|' packaging/kubernetes/example.yaml | kubectl apply -f -")
	k.awaitCondition("pod/example", "condition=Ready")
	k.await("kubectl exec example -- test -s /data/log")
	must(k.t, count(k.t, k.storage, api.PathVolumes+"?selector=k8s/namespace=default,k8s/claim=example", 1))
}

// exceedQuota checks that Kubernetes shows the refusals, and that a refused expansion can be corrected.
// It then limits the volume.
func (k *kubeCluster) exceedQuota() {
	k.claim("huge", "1Ti", "")
	k.t.Log(k.await("kubectl describe pvc huge | grep 'quota.*next: '"))
	k.remove("pvc/huge")
	k.resize("example", "200Gi")
	k.awaitField("pvc/example", ".status.allocatedResourceStatuses.storage", "ControllerResizeInfeasible")
	k.resize("example", "2Gi")
	k.awaitField("pvc/example", ".status.capacity.storage", "2Gi")

	k.create("storage.k8s.io/v1", "VolumeAttributesClass", "slow", "driverName: csi.blockhouse.io\nparameters: {iops: '2000'}")
	k.sh(`kubectl patch pvc example -p '{"spec": {"volumeAttributesClassName": "slow"}}'`)
	k.awaitField("pvc/example", ".status.currentVolumeAttributesClassName", "slow")
	must(k.t, count(k.t, k.storage, api.PathVolumes+"?selector=k8s/claim=example&q=size=2G+limits.iops=2000", 1))
}

// upgradeWhileFrozen leaves a filesystem frozen, as a backup hook can. Another pod must show why it waits,
// and the node plugin must be replaceable, although an expansion waits for the thaw. The claim must
// leave its node when its pods are deleted, even if the kubelet is down at that moment.
func (k *kubeCluster) upgradeWhileFrozen() {
	node := k.field("pod/example", ".spec.nodeName")
	k.startPod("first", node, "example", asFilesystem)
	k.remove("pod/example --grace-period 1") // a process that writes to a frozen filesystem cannot be killed
	k.sh("kubectl exec first -- sh -c 'echo before the freeze >/data/mark'")
	k.onNode(node, "fsfreeze -f /var/lib/kubelet/plugins/kubernetes.io/csi/*/*/globalmount")
	k.createPod("second", node, "example", asFilesystem)
	k.await("kubectl describe pod second | grep 'fsfreeze -u'")
	k.resize("example", "3Gi")
	k.t.Log(k.await("kubectl describe pvc example | grep 'fsfreeze -u'"))
	k.sh("helm upgrade -n kube-system blockhouse-csi " + chartDir + " --set node.maxVolumes=50 --reset-then-reuse-values")
	k.awaitDriver()
	k.awaitField("csinode --all", ".spec.drivers[0].allocatable.count", "50")

	k.onNode(node, "systemctl stop kubelet; systemctl daemon-reexec")
	k.remove("pod --all --wait=false")
	k.onNode(node, "systemctl start kubelet")
	k.startPod("moved", otherNode(node), "example", asFilesystem)
	k.sh("kubectl exec moved -- grep 'before the freeze' /data/mark")
	k.awaitField("pvc/example", ".status.capacity.storage", "3Gi")
}

// replaceFromSnapshot deletes a claim, and creates it again from its snapshot.
func (k *kubeCluster) replaceFromSnapshot() {
	k.create("snapshot.storage.k8s.io/v1", "VolumeSnapshot", "nightly",
		"spec: {volumeSnapshotClassName: blockhouse, source: {persistentVolumeClaimName: example}}")
	k.awaitField("volumesnapshot/nightly", ".status.readyToUse", "true")
	k.sh("kubectl exec moved -- rm /data/mark")
	k.remove("pod,pvc --all")
	k.awaitNone("pv")
	k.claim("example", "3Gi", fromSnapshot)
	k.startPod("restored", nodeNames[0], "example", asFilesystem)
	k.sh("kubectl exec restored -- grep 'before the freeze' /data/mark")
	k.remove("pod,pvc,volumesnapshot --all")
}

// moveVolumeGroup writes an LVM volume group onto a block claim, as a virtual machine does. The next
// node must not activate it, so that the claim can leave that node again.
func (k *kubeCluster) moveVolumeGroup() {
	k.onNode(nodeNames[0], `truncate -s 16M /run/image; l=$(losetup -f --show /run/image)
vgcreate -q vm $l; lvcreate -q -an -Zn -L 8M -n root vm; udevadm settle; vgchange -an vm; losetup -d $l
head -c 1M /run/image >/lab/lvm.image`)
	k.claim("disk", "16Mi", "volumeMode: Block")
	k.startPod("installer", nodeNames[0], "disk", asDevice)
	k.sh("kubectl exec -i installer -- dd of=/dev/data bs=64k conv=fsync <'" + k.lab.Share + "/lvm.image'")
	k.remove("pod/installer")
	k.startPod("machine", nodeNames[1], "disk", asDevice)
	k.onNode(nodeNames[1], "blkid -p /dev/dm-* | grep LVM2_member")
	if out := k.onNode(nodeNames[1], interpreted); out != "" {
		k.t.Errorf("the node has interpreted the claim:\n%s", out)
	}
	k.remove("pod,pvc --all")
}
