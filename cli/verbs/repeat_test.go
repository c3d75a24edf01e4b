package verbs

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// withoutRepeatFlag has the commands whose verb creates or removes something, but that have neither
// --if-not-exists nor --if-exists. The commands of LVM2 keep the options of that tool.
var withoutRepeatFlag = map[string]string{
	"token create":      "a token is shown only once, so each call needs a new one",
	"backup create":     "each call backs up the current data",
	"service snapshot":  "each call freezes the service for a snapshot of the current data",
	"sbd create":        "it formats a device, which is not an object of the cluster",
	"qdisk create":      "it formats a device, which is not an object of the cluster",
	"config import":     "it merges a file into the cluster, and lists its changes",
	"volume key import": "it adds only the keys that the cluster does not have",
	"disk attach":       "it repairs the state of this host, and can be repeated as it is",
	"snapshot attach":   "it repairs the state of this host, and can be repeated as it is",
	"disk detach":       "it changes the state of this host",
	"snapshot detach":   "it changes the state of this host",
}

func TestCreationsAndRemovalsCanBeRepeated(t *testing.T) {
	t.Parallel()
	checkExemptions(t, withoutRepeatFlag)
	checkExemptions(t, creatingCommands)
	checkExemptions(t, removingCommands)
	checkExemptions(t, targetArguments)
	verbs := map[string][]string{
		ifNotExists: strings.Fields("create add clone bind init join certificate import restore attach"),
		ifExists:    strings.Fields("remove delete rm unbind revoke discard leave detach"),
	}
	for name, c := range nativeVerbs() {
		_, creates := creatingCommands[name]
		for flag, list := range verbs {
			needs := slices.ContainsFunc(strings.Fields(name), func(word string) bool { return slices.Contains(list, word) })
			switch has := isSwitch(c.Flags().Lookup(flag)); {
			case has && withoutRepeatFlag[name] != "":
				t.Errorf("%s has --%s, so it needs no exemption", name, flag)
			case needs && !has && withoutRepeatFlag[name] == "":
				t.Errorf("%s needs --%s; add it to a table in repeatcommands.go", name, flag)
			case has && flag == ifNotExists && !creates:
				t.Errorf("%s does not report its changes; add it to creatingCommands", name)
			}
		}
	}
}

// Only an answer of a quorum about the object itself shows that the object is gone.
func TestIfExistsAcceptsNoOtherError(t *testing.T) {
	t.Parallel()
	gone := api.Errorf(api.CodeNotFound, "", "not found")
	noRoute := http.HandlerFunc(http.NotFound)
	for name, c := range map[string]struct {
		removal, list any
		exit          int
	}{
		"the receiver is gone":         {gone, api.List[api.Receiver]{}, 0},
		"the node lacks the routes":    {noRoute, noRoute, 1},
		"the node lacks the list":      {gone, noRoute, 1},
		"something else was not found": {gone, api.List[api.Receiver]{Items: []api.Receiver{{Name: "chat"}}}, 3},
		"the list is stale":            {gone, api.List[api.Receiver]{Stale: true}, 5},
		"the removal is denied":        {api.Errorf(api.CodeDenied, "", "denied"), api.List[api.Receiver]{}, 7},
	} {
		f := newFake(t, map[string]any{"DELETE " + receiverPath("chat"): c.removal, "GET " + api.PathReceivers: c.list})
		got := f.run(t, "", "notify", "remove", "chat", "--if-exists", "-o", "json")
		if got.code != c.exit || strings.Contains(got.out+got.err, `"changed"`) != (c.exit == 0) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestIfNotExistsWarnsUnlessTheLeaderHasCompared(t *testing.T) {
	t.Parallel()
	for reason, want := range map[api.Reason]string{api.ReasonIdentical: "", "": "may differ", api.ReasonMismatch: "exit 4"} {
		f := newFake(t, map[string]any{
			"POST " + api.PathAccounts: api.Errorf(api.CodeExists, "", "exists").WithReason(reason),
			"GET " + api.PathAccounts:  api.List[api.Account]{Items: []api.Account{{Name: "pve"}}},
		})
		got := f.run(t, "a-long-secret", "account", "create", "pve", "--if-not-exists", "-o", "json")
		if want == "exit 4" {
			if got.code != 4 {
				t.Errorf("a different account: %+v", got)
			}
			continue
		}
		var account struct {
			Kind, Warning string
			Changed       any
		}
		if err := json.Unmarshal([]byte(got.out), &account); err != nil || account.Kind != "Account" || account.Changed != false ||
			!strings.Contains(account.Warning, want) || (want == "") != (account.Warning == "") {
			t.Errorf("reason %q: %+v", reason, got)
		}
	}
}

func TestOutcomeKeepsWhatTheClusterSent(t *testing.T) {
	t.Parallel()
	for document, want := range map[string]string{
		`{}`: `{"warning":"b","changed":true}`,
		`{"z":[1e3,{"warning":"x"}],"warning":"a","changed":false}`: `{"z":[1e3,{"warning":"x"}],"changed":false,"warning":"a;b"}`,
	} {
		got, err := (&outcome{changed: true, warning: "b"}).addTo([]byte(document))
		if err != nil || strings.Join(strings.Fields(string(got)), "") != want {
			t.Errorf("%s becomes %s, %v", document, got, err)
		}
	}
}

func TestAnIncompleteVolumeIsNotARepeatedImport(t *testing.T) {
	t.Parallel()
	for state, exit := range map[string]int{"ready": 0, "creating": 4, "loading": 4, "removing": 4} {
		f := newFake(t, map[string]any{"GET " + volumePath("db"): api.Volume{Name: "db", State: state}})
		for _, line := range []string{"volume import db db.raw", "backup restore nas ID db"} {
			if got := f.run(t, "", strings.Fields(line+" --if-not-exists")...); got.code != exit {
				t.Errorf("%s, while the volume is %s: %+v", line, state, got)
			}
		}
	}
}
