//go:build kubernetes

package test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// controlPlane is a Kubernetes control plane without nodes, in a network namespace of its own.
type controlPlane struct {
	t   *testing.T
	hub *testnet.Node
	dir string
}

func startControlPlane(t *testing.T, hub *testnet.Node) *controlPlane {
	p := &controlPlane{t: t, hub: hub, dir: t.TempDir()}
	p.sh(`cd $DIR; openssl genrsa -out accounts.key 2048; echo admin,admin,1,system:masters >tokens.csv`)
	admin := p.kubeconfig("admin", "admin")
	p.start("etcd", "--data-dir=etcd", "--listen-client-urls=http://127.0.0.1:2379",
		"--advertise-client-urls=http://127.0.0.1:2379")
	p.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--cert-dir=.", "--token-auth-file=tokens.csv",
		"--authorization-mode=RBAC", "--allow-privileged", "--service-cluster-ip-range=10.98.0.0/24",
		"--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
		"--service-account-issuer=test")
	p.await("kubectl get --raw /readyz")
	p.start("kube-controller-manager", admin, "--leader-elect=false", "--secure-port=0", "--flex-volume-plugin-dir=flex")
	p.sh(`kubectl create -k "$SNAPSHOT_CRDS"`)
	p.await("kubectl wait --for condition=Established crd --all; kubectl get serviceaccount default")
	p.start("snapshot-controller", admin)
	return p
}

// kubeconfig writes the configuration of a client, and returns the flag that selects it.
func (p *controlPlane) kubeconfig(name, bearer string) string {
	path := filepath.Join(p.dir, name)
	must(p.t, os.WriteFile(path, fmt.Appendf(nil, `apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`, bearer), 0o600))
	return "--kubeconfig=" + path
}

func (p *controlPlane) start(args ...string) *testproc.Proc {
	return p.hub.Start(testproc.Spec{Name: args[0], Args: args, Dir: p.dir})
}

func (p *controlPlane) run(script string) (string, error) {
	args := p.hub.Command("bash", "-euo", "pipefail", "-c", script)
	c := exec.CommandContext(p.t.Context(), args[0], args[1:]...)
	c.Env = append(os.Environ(), "DIR="+p.dir, "HOME="+p.dir, "KUBECONFIG="+p.dir+"/admin")
	out, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

// sh runs a script as the administrator of Kubernetes.
func (p *controlPlane) sh(script string) string {
	p.t.Helper()
	out, err := p.run(script)
	must(p.t, err)
	return out
}

// await repeats a script until it succeeds.
func (p *controlPlane) await(script string) (out string) {
	p.t.Helper()
	eventually(p.t, func() (err error) {
		if out, err = p.run(script); err != nil {
			time.Sleep(time.Second)
		}
		return err
	})
	return out
}

func (p *controlPlane) create(version, kind, name, fields string) {
	p.t.Helper()
	p.sh(fmt.Sprintf("kubectl create -f - <<'END'\napiVersion: %s\nkind: %s\nmetadata: {name: %s}\n%s\nEND",
		version, kind, name, fields))
}

func (p *controlPlane) awaitField(object, field, value string) {
	p.t.Helper()
	p.sh(fmt.Sprintf("kubectl wait --timeout %v %s --for 'jsonpath={%s}=%s' || { kubectl describe %[2]s; false; }",
		patience, object, field, value))
}

// startSidecar runs a container of the installed Deployment as a process, with the chart's
// arguments and service account.
func (p *controlPlane) startSidecar(name, socket string) *testproc.Proc {
	args := p.sh(`kubectl -n kube-system get deployment blockhouse-csi-controller ` +
		`-o 'jsonpath={.spec.template.spec.containers[?(@.name=="` + name + `")].args[*]}'`)
	config := p.kubeconfig(name, p.sh("kubectl -n kube-system create token blockhouse-csi-controller"))
	return p.start(append([]string{"csi-" + name, config}, strings.Fields(strings.Replace(args, "/csi/csi.sock", socket, 1))...)...)
}
