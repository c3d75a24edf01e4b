//go:build kubernetes

package test

import (
	"regexp"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestKubernetes installs the chart in a real control plane, and manages claims through the real
// provisioner, resizer and snapshotter. No kubelet and no attacher run. "make csi-kubernetes" provides
// the binaries.
func TestKubernetes(t *testing.T) {
	testproc.Need(t, "etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm", "openssl",
		"csi-provisioner", "csi-resizer", "csi-snapshotter", "snapshot-controller")
	hub := testnet.New(t).Hub()
	c := cluster.New(t, 3, cluster.Within(hub, "127.0.0.11", "127.0.0.12", "127.0.0.13"), longLeases).Up()
	s := startController(t, c, hub)
	p := startControlPlane(t, hub)
	p.installChart(s.token)
	var sidecars []*testproc.Proc
	for _, name := range []string{"provisioner", "resizer", "snapshotter"} {
		sidecars = append(sidecars, p.startSidecar(name, s.socket))
	}

	p.sh("kubectl apply -f packaging/kubernetes/example.yaml")
	p.awaitField("pvc/example", ".status.phase", "Bound")
	p.snapshotAndClone()
	must(t, count(t, c, api.PathVolumes+"?selector=k8s/namespace=default", 3))
	p.growAndLimit()
	must(t, count(t, c, api.PathVolumes+"?selector=k8s/claim=example&q=size=2G+limits.iops=2000", 1))
	t.Log("\n" + administer(t, c, "volume list"))
	p.claim("huge", "1Ti", "")
	t.Log(p.await("kubectl describe pvc huge | grep 'quota.*next: '"))

	p.sh("kubectl delete pod,pvc --all --timeout 3m")
	t.Log(p.await("kubectl describe pv | grep 'next: kubectl delete volumesnapshot -n default nightly'"))
	p.claim("late", "1Gi", fromSnapshot) // the snapshot outlives its claim
	p.awaitField("pvc/late", ".status.phase", "Bound")
	p.sh("kubectl delete pvc,volumesnapshot --all --timeout 3m")
	p.await(`left=$(kubectl get pv,volumesnapshotcontent -o name); echo $left; test -z "$left"`)
	must(t, count(t, c, api.PathVolumes, 0))
	for _, proc := range sidecars {
		if line := regexp.MustCompile(`.*is forbidden.*`).FindString(proc.Output()); line != "" {
			t.Errorf("the chart lacks a permission: %s", line)
		}
	}
	p.sh("helm uninstall -n kube-system blockhouse-csi")
}

func (p *controlPlane) installChart(tokenFile string) {
	p.sh(`packaging/kubernetes/render | diff - packaging/kubernetes/blockhouse-csi.yaml
kubectl apply --dry-run=server -f packaging/kubernetes/blockhouse-csi.yaml
helm lint --strict packaging/helm/blockhouse-csi --set image=test,sidecarRepository=test
kubectl -n kube-system create secret generic blockhouse-csi --from-file token=` + tokenFile + `
helm install -n kube-system blockhouse-csi packaging/helm/blockhouse-csi --set image=test,sidecarRepository=test --set snapshots=true`)
	p.awaitField("-n kube-system deployment/blockhouse-csi-controller", ".status.replicas", "2")
}

func (p *controlPlane) claim(name, capacity, source string) {
	p.create("v1", "PersistentVolumeClaim", name, "spec: {storageClassName: blockhouse, accessModes: [ReadWriteOnce], "+
		"resources: {requests: {storage: "+capacity+"}}, "+source+"}")
}

const fromSnapshot = "dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: nightly}"

func (p *controlPlane) snapshotAndClone() {
	p.create("snapshot.storage.k8s.io/v1", "VolumeSnapshot", "nightly",
		"spec: {volumeSnapshotClassName: blockhouse, source: {persistentVolumeClaimName: example}}")
	p.awaitField("volumesnapshot/nightly", ".status.readyToUse", "true")
	p.claim("restored", "1Gi", fromSnapshot)
	p.claim("copied", "3Gi", "dataSource: {kind: PersistentVolumeClaim, name: example}")
	p.awaitField("pvc/restored pvc/copied", ".status.phase", "Bound")
}

func (p *controlPlane) growAndLimit() {
	p.create("storage.k8s.io/v1", "VolumeAttributesClass", "slow", "driverName: csi.blockhouse.io\nparameters: {iops: '2000'}")
	p.sh(`kubectl patch pvc example -p '{"spec": {"volumeAttributesClassName": "slow"}}'`)
	p.awaitField("pvc/example", ".status.currentVolumeAttributesClassName", "slow")
	// A request above the quota must be correctable.
	p.sh(`kubectl patch pvc example -p '{"spec": {"resources": {"requests": {"storage": "200Gi"}}}}'`)
	p.awaitField("pvc/example", ".status.allocatedResourceStatuses.storage", "ControllerResizeInfeasible")
	p.sh(`kubectl patch pvc example -p '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'`)
	p.awaitField("pvc/example", ".status.allocatedResourceStatuses.storage", "NodeResizePending")
}
