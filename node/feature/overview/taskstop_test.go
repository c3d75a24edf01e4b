package overview

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Each kind of task either needs the right of its own stop command, or has a reason why it cannot be stopped.
func TestEveryKindIsStoppedOrExplained(t *testing.T) {
	rights := map[api.TaskKind]api.Who{api.TaskRollback: api.ForAdminsAndTenants}
	p := status.View{Storage: &storage.State{Volumes: map[string]*storage.Volume{"v": {Name: "v"}}}}
	files, _ := filepath.Glob("../../../api/*.go")
	kinds := 0
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(`TaskKind = "(.+?)"`).FindAllSubmatch(source, -1) {
			kinds++
			kind, denied := api.TaskKind(match[1]), errors.New("denied")
			var needed api.Who
			s := stopper{mayCall: func(_ httpapi.Caller, who api.Who) error {
				needed = who
				return denied
			}}
			_, err := s.stop(t.Context(), p, api.Task{Kind: kind, Name: "v", State: api.TaskRunning})
			want, special := rights[kind]
			if !special {
				want = api.ForOperators
			}
			if why := unstoppable[kind]; why != "" && (err == nil || !strings.Contains(err.Error(), why)) ||
				why == "" && (!errors.Is(err, denied) || needed != want) {
				t.Errorf("%s needs the right %q: %v", kind, needed, err)
			}
		}
	}
	if kinds < 18 {
		t.Errorf("found only %d kinds", kinds)
	}
}

func TestExportIsFoundAfterARename(t *testing.T) {
	features := []feature.Feature{{Tasks: func(status.View) []api.Task {
		return []api.Task{{ID: "export/new/1f", Kind: api.TaskExport}, {ID: "clone/new/n1", Kind: api.TaskClone}}
	}}}
	p := largeCluster()
	for id, want := range map[string]bool{"export/old/1f": true, "export/new/2f": false,
		"clone/old/n1": false, "clone/new/1f": false} {
		if _, err := findTask(p, features, id); (err == nil) != want {
			t.Errorf("%s: %v", id, err)
		}
	}
}
