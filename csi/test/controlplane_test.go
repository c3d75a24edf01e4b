//go:build kubernetes

package test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The API server listens on the first address of the Service range, so pods reach it without kube-proxy.
const (
	serviceRange = "10.99.0.128/25"
	apiServerIP  = "10.99.0.129"
)

// startControlPlane starts Kubernetes' servers and the snapshot controller in hub, which must have the
// address apiServerIP. Each user's token is its name.
func startControlPlane(t *testing.T, hub *testnet.Node, nodes []string) *kubeAdmin {
	testproc.Need(t, "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "snapshot-controller", "kubectl", "openssl")
	a := &kubeAdmin{t: t, dir: t.TempDir(), inside: hub.Command}
	start := func(args ...string) {
		hub.Start(testproc.Spec{Name: args[0], Args: args, Dir: a.dir, Env: []string{"GOGC=400"}})
	}
	users := []byte("admin,admin,admin,system:masters\n")
	for _, name := range nodes {
		users = fmt.Appendf(users, "%s,system:node:%[1]s,%[1]s,system:nodes\n", name)
	}
	must(t, os.WriteFile(filepath.Join(a.dir, "tokens.csv"), users, 0o600))
	a.sh("openssl genrsa -out ~/accounts.key 2048")
	start("etcd", "--data-dir=etcd", "--unsafe-no-fsync", "--listen-client-urls=http://127.0.0.1:2379",
		"--advertise-client-urls=http://127.0.0.1:2379")
	start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address="+apiServerIP, "--secure-port=443",
		"--advertise-address="+apiServerIP, "--service-cluster-ip-range="+serviceRange, "--endpoint-reconciler-type=none",
		"--cert-dir=.", "--token-auth-file=tokens.csv", "--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction",
		"--allow-privileged", "--kubelet-preferred-address-types=InternalIP", "--service-account-issuer=test",
		"--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key")
	a.await("test -s ~/apiserver.key") // the server writes its certificate first
	a.writeKubeconfig(a.dir, "admin")
	a.await("kubectl get --raw /readyz")

	const admin = "--kubeconfig=admin.conf"
	start("kube-controller-manager", admin, "--leader-elect=false", "--secure-port=0", "--flex-volume-plugin-dir=flex",
		"--root-ca-file=apiserver.crt")
	start("kube-scheduler", admin, "--leader-elect=false", "--secure-port=0")
	a.sh(`kubectl create -k "$SNAPSHOT_CRDS"`)
	a.await("kubectl wait --for condition=Established crd --all; kubectl get serviceaccount default")
	start("snapshot-controller", admin)
	return a
}

// writeKubeconfig writes the configuration of a client to dir/USER.conf.
func (a *kubeAdmin) writeKubeconfig(dir, user string) {
	a.sh(fmt.Sprintf(`cat >'%s' <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority-data: $(base64 -w0 ~/apiserver.crt)}}]
users: [{name: test, user: {token: %s}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
END`, filepath.Join(dir, user+".conf"), apiServerIP, user))
}
