package services

import (
	"crypto/rand"
	"encoding/json"
	"maps"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// An agent that ran with a mask for its password would fail, or lock the account.
func TestAServiceWaitsForTheKeyOfItsSecrets(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	key, _ := seal.New(rand.Reader)
	part := r.script("a", "")
	part.Params["passwd"] = "x"
	sealed, err := secret.Seal(&service.Spec{Name: "db", Resources: []service.Resource{part}}, nil, key)
	if err != nil {
		t.Fatal(err)
	}
	r.change(func() { r.s.Spec = sealed })
	r.lease(10 * patience)
	r.own(1, "")
	r.until("the node reports the missing key", func() bool {
		report := r.report.Load()
		return report != nil && strings.Contains(string(report.Detail), lockedWarning)
	})
	if calls := r.calls("start"); len(calls) > 0 || len(r.words()) > 0 {
		t.Fatalf("without the key, the calls are %q and the reports %q", calls, r.words())
	}
	r.change(func() { r.key = key })
	r.says("1 started")
}

func TestOldStateFileLosesItsSecrets(t *testing.T) {
	t.Parallel()
	agent := service.Resource{Type: "ocf:test:db", Name: "db", Params: map[string]string{"passwd": "Tr0ub4dor"}}
	r := &runner{local: map[string]*reconcile.Local{"db": {Phase: service.Stopped,
		Spec:    service.Spec{Name: "db", Resources: []service.Resource{agent}},
		Failure: &service.Failure{Why: "cannot log in with Tr0ub4dor"}}}}
	r.maskOldSecrets()
	data, err := json.Marshal(forStateFile(r.local))
	if text := string(data); err != nil || !r.unsaved || strings.Contains(text, "Tr0ub4dor") ||
		!strings.Contains(text, "cannot log in with ***") {
		t.Errorf("unsaved %t, error %v, state file %s", r.unsaved, err, text)
	}
}

// An earlier release has sealed one parameter, and has not recognized the other as a secret.
func TestAWorkerRecoversASecretThatWasNotSealed(t *testing.T) {
	key, _ := seal.New(rand.Reader)
	stored, err := secret.Seal(&service.Spec{Name: "db", Resources: []service.Resource{
		{Type: "ocf:a:b", Name: "b", Params: map[string]string{"passwd": "sealed"}}}}, nil, key)
	if err != nil {
		t.Fatal(err)
	}
	stored.Resources[0].Params["run_opts"] = "-e PGPASSWORD=clear"
	if !secret.Locked(&stored) {
		t.Error("the configuration counts as open before its sealed parameter was opened")
	}
	open, err := secret.Open(&stored, key)
	if err != nil {
		t.Fatal(err)
	}
	got, changed := localSpec(new(secret.Masked(&open)), &service.Service{Spec: open}, key)
	if !changed || !maps.Equal(got.Resources[0].Params, open.Resources[0].Params) {
		t.Errorf("the next worker has %v, want %v", got.Resources[0].Params, open.Resources[0].Params)
	}
}
