//go:build kubernetes

package test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const (
	writerPod    = "pod/writer-0"
	outOfService = "node.kubernetes.io/out-of-service=:NoExecute"
	// recordsPerPod is how many records each pod of the StatefulSet must write before it is moved.
	recordsPerPod = 20
)

// TestKubernetesMoves moves the pod of a StatefulSet between the nodes while it writes to a filesystem
// and to a block volume. Two drains alternate with two power losses, so that each node suffers both.
func TestKubernetesMoves(t *testing.T) {
	newKubeCluster(t).moveWriter(testproc.Count(t, 10))
}

func (k *kubeCluster) moveWriter(moves int) {
	t := k.t
	must(t, os.Mkdir(k.notesDir(), 0o755))
	k.sh("kubectl create -f " + kubeData + "writer.yaml")
	node, losses := k.awaitWriter(""), 0
	for i := range moves {
		from, began, how := node, time.Now(), "a drain"
		if i%4 < 2 {
			k.sh(fmt.Sprintf("kubectl drain %s --ignore-daemonsets --delete-emptydir-data --timeout %v", from, podPatience))
		} else {
			how, losses = "a power loss", losses+1
			must(t, k.nodes[from].Kill())
			k.sh("kubectl taint node " + from + " " + outOfService)
		}
		node = k.awaitWriter(from)
		t.Logf("move %d: after %s of %s, the pod wrote on %s within %v, and has all %d synced records",
			i+1, how, from, node, time.Since(began).Round(time.Second), k.verifyRecords())
		k.returnNode(from)
	}
	records := k.verifyRecords()
	k.remove("statefulset,pvc --all")
	k.expectClean()
	t.Logf("PROOF %d moves of a StatefulSet's pod, %d of them after a power loss: none of %d synced records was lost", moves, losses, records)
}

// returnNode makes a node available again after a drain or a power loss.
func (k *kubeCluster) returnNode(name string) {
	if k.nodes[name].Err() == nil {
		k.sh("kubectl uncordon " + name)
		return
	}
	k.nodes[name] = k.nodes[name].Reboot()
	k.awaitField("node/"+name, ".status.nodeInfo.bootID", k.onNode(name, "cat /proc/sys/kernel/random/boot_id"))
	k.awaitCondition("node/"+name, "condition=Ready")
	k.sh("kubectl taint node " + name + " " + outOfService + "-")
	k.awaitDriver()
}

// notesDir returns the directory in which each pod notes its synced records, in a file named after its UID.
// It is outside the guests, so it survives their power loss.
func (k *kubeCluster) notesDir() string { return filepath.Join(k.lab.Share, "notes") }

// awaitWriter waits until the pod writes on another node than from, and returns that node.
func (k *kubeCluster) awaitWriter(from string) (node string) {
	k.t.Helper()
	k.until(func() error {
		out, err := k.run("kubectl get " + writerPod + " -o 'jsonpath={.metadata.uid} {.spec.nodeName}'")
		if err != nil {
			return err
		}
		var uid string
		if uid, node, _ = strings.Cut(out, " "); node == "" || node == from {
			return fmt.Errorf("the pod has not left %s", from)
		}
		notes, err := os.ReadFile(filepath.Join(k.notesDir(), uid))
		if n := strings.Count(string(notes), "\n"); err == nil && n < recordsPerPod {
			return fmt.Errorf("the pod has written only %d records", n)
		}
		return err
	})
	k.awaitCondition(writerPod, "condition=Ready")
	return node
}

// verifyRecords fails the test unless the volumes have every record that any pod has noted as synced,
// and the current pod has had no error. It returns the number of those records.
func (k *kubeCluster) verifyRecords() int {
	k.t.Helper()
	files, err := os.ReadDir(k.notesDir())
	must(k.t, err)
	var synced []string
	for _, f := range files {
		notes, err := os.ReadFile(filepath.Join(k.notesDir(), f.Name()))
		must(k.t, err)
		lines := strings.Split(string(notes), "\n")
		synced = append(synced, lines[:len(lines)-1]...) // the last line is empty or incomplete
	}
	stored := strings.Split(k.sh("kubectl exec "+writerPod+" -- labcsi records /ext4/records /dev/records"), "\n")
	slices.Sort(stored)
	for _, record := range synced {
		if _, found := slices.BinarySearch(stored, record); !found {
			k.t.Fatalf("the synced record %q is lost", record)
		}
	}
	if restarts := k.field(writerPod, ".status.containerStatuses[0].restartCount"); restarts != "0" {
		k.t.Fatalf("the writer has failed %s times: %s", restarts, k.sh("kubectl logs --previous "+writerPod))
	}
	return len(synced)
}
