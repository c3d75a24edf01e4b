package test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// runSanity runs csi-sanity with a controller of its own. Its argument is the access type, which
// is also the name of the tenant.
const runSanity = `blockhouse-csi controller --endpoint /run/controller.sock --token /lab/%[1]s.token >/run/controller.log 2>&1 &
echo 'replicas: "1"' >/run/class.yaml; echo 'iops: "5000"' >/run/attributes.yaml
until test -S /run/controller.sock; do kill -0 $!; sleep 0.2; done
csi-sanity -csi.endpoint unix:///pod/csi/csi.sock -csi.controllerendpoint unix:///run/controller.sock \
	-csi.testvolumeaccesstype %[1]s -csi.mountdir /run/kubelet/target -csi.stagingdir /run/kubelet/staging \
	-csi.testvolumesize $((16 << 20)) -csi.testvolumeexpandsize $((32 << 20)) \
	-csi.testvolumeparameters /run/class.yaml -csi.testvolumemutableparameters /run/attributes.yaml \
	-csi.testnodevolumeattachlimit -ginkgo.no-color -ginkgo.fail-fast -ginkgo.json-report /lab/%[1]s.json`

// notAdvertised matches the only reasons for which csi-sanity may skip a test.
var notAdvertised = regexp.MustCompile(`^((\w+Health|GetSnapshot|GroupControllerService|SNAPSHOT_ACCESSIBILITY_CONSTRAINTS|` +
	`ControllerGetNodeInfo|NodeGetInfo\.controller_get_node_info field) not supported|No MaxVolumesPerNode)$`)

// TestSanity runs the conformance suite of the Kubernetes project against the real node plugin, for
// filesystems in one guest and for block volumes in another.
func TestSanity(t *testing.T) {
	testproc.Tier(t, testproc.System)
	suite := build(t, "csi-sanity", "github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity")
	s := newSite(t, 2, "")
	s.install(suite, "csi-sanity")
	kinds := []string{"mount", "block"}
	var runs []*lab.Cmd
	for i, kind := range kinds {
		administer(t, s.cluster, "tenant create --quota none "+kind+" "+filepath.Join(s.Share, kind+".token"))
		runs = append(runs, s.nodes[i].Start(fmt.Sprintf(runSanity, kind)))
	}
	for i, kind := range kinds {
		if out, err := runs[i].Wait(20 * time.Minute); err != nil {
			t.Fatalf("csi-sanity for %s: %v\n%s", kind, err, out)
		}
		checkReport(t, kind, filepath.Join(s.Share, kind+".json"))
		s.nodes[i].awaitClean(t)
	}
	must(t, count(t, s.cluster, api.PathVolumes, 0))
}

func checkReport(t *testing.T, kind, file string) {
	t.Helper()
	var suites []struct {
		SpecReports []struct {
			LeafNodeType, LeafNodeText, State string
			Failure                           struct{ Message string }
		}
	}
	b, err := os.ReadFile(file)
	must(t, errors.Join(err, json.Unmarshal(b, &suites)))
	states, reasons := map[string]int{}, map[string]int{}
	for _, spec := range suites[0].SpecReports {
		if spec.LeafNodeType != "It" {
			continue
		}
		states[spec.State]++
		if spec.State != "skipped" {
			continue
		}
		reasons[spec.Failure.Message]++
		if !notAdvertised.MatchString(spec.Failure.Message) {
			t.Errorf("%s: %q was skipped: %s", kind, spec.LeafNodeText, spec.Failure.Message)
		}
	}
	if states["passed"] == 0 {
		t.Errorf("%s: no test has run", kind)
	}
	t.Logf("PROOF csi-sanity for %s volumes: %v", kind, states)
	t.Logf("reasons for skipping: %v", reasons)
}
