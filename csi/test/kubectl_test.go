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

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// podPatience limits the waits for Kubernetes, whose nodes are slow guests.
const podPatience = 10 * time.Minute

// kubeAdmin runs commands as the administrator of a Kubernetes cluster.
type kubeAdmin struct {
	t *testing.T
	// dir holds the files of the control plane, and is the home directory of the commands.
	dir string
	// inside returns a command line that runs in the cluster's network namespace.
	inside func(args ...string) []string
}

// environment returns the variables that make a client use the cluster.
func (a *kubeAdmin) environment() []string {
	return []string{"HOME=" + a.dir, "KUBECONFIG=" + filepath.Join(a.dir, "admin.conf")}
}

// run runs a script, and returns its standard output.
func (a *kubeAdmin) run(script string) (string, error) {
	args := a.inside("bash", "-euo", "pipefail", "-c", script)
	c := exec.Command(args[0], args[1:]...)
	var messages strings.Builder
	c.Env, c.Stderr = append(os.Environ(), a.environment()...), &messages
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", script, err, out, &messages)
	}
	return strings.TrimSpace(string(out)), err
}

// sh is like run, but fails the test on an error.
func (a *kubeAdmin) sh(script string) string {
	a.t.Helper()
	out, err := a.run(script)
	must(a.t, err)
	return out
}

// until repeats f until it succeeds. It pauses after a failure, because kubectl takes much CPU time.
func (a *kubeAdmin) until(f func() error) {
	a.t.Helper()
	testwait.Until(a.t, "the step succeeds", podPatience, func() error {
		err := f()
		if err != nil {
			time.Sleep(2 * time.Second)
		}
		return err
	})
}

// await repeats a script until it succeeds.
func (a *kubeAdmin) await(script string) (out string) {
	a.t.Helper()
	a.until(func() (err error) {
		out, err = a.run(script)
		return err
	})
	return out
}

// create creates an object from the YAML of the fields that follow its metadata.
func (a *kubeAdmin) create(version, kind, name, fields string) {
	a.t.Helper()
	a.sh(fmt.Sprintf("kubectl create -f - <<'END'\napiVersion: %s\nkind: %s\nmetadata: {name: %s}\n%s\nEND",
		version, kind, name, fields))
}

// field returns a field of an object, such as .spec.nodeName.
func (a *kubeAdmin) field(object, field string) string {
	a.t.Helper()
	return a.sh(fmt.Sprintf("kubectl get %s -o 'jsonpath={%s}'", object, field))
}

// awaitCondition waits for a condition of "kubectl wait".
func (a *kubeAdmin) awaitCondition(objects, condition string) {
	a.t.Helper()
	a.sh(fmt.Sprintf("kubectl wait --timeout %v %s --for '%s' || { kubectl describe %[2]s; false; }", podPatience, objects, condition))
}

func (a *kubeAdmin) awaitField(objects, field, value string) {
	a.t.Helper()
	a.awaitCondition(objects, fmt.Sprintf("jsonpath={%s}=%s", field, value))
}

// awaitNone waits until no object of the given kinds is left.
func (a *kubeAdmin) awaitNone(kinds string) {
	a.t.Helper()
	a.await(`left=$(kubectl get -A ` + kinds + ` -o name); echo $left; test -z "$left"`)
}

// remove deletes objects, and waits until they are gone.
func (a *kubeAdmin) remove(objects string) {
	a.t.Helper()
	a.sh(fmt.Sprintf("kubectl delete --timeout %v %s", podPatience, objects))
}
