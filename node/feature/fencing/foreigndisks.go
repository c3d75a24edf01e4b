package fencing

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// manualFenceProblems returns advice for each member whose failure would block the others until an operator
// confirms its fence, because it shares data on foreign disks and has no fence method.
func manualFenceProblems(v machines.View) (out []api.Problem) {
	nodes := v.Members.State().List()
	for _, rec := range nodes {
		setting, _ := v.Settings.Get(fencing.BeyondKey(rec.Name))
		shared := fencing.Beyond(setting.Value, rec.Incarnation)
		if shared == "" || len(nodes) == 1 || !rec.Active() || len(v.Fencing.Ways(rec.Name).Ways) > 0 {
			continue
		}
		out = append(out, api.Problem{Code: api.ProblemNodeManualFenceOnly, Severity: api.HealthOK, Kind: "node", Name: rec.Name,
			What:    "if " + rec.Name + " fails, its locks block the other nodes until it reboots or you confirm its fence",
			Cause:   "it has no fence method, and it uses " + fencing.ExplainBeyond(shared),
			Action:  "add a fence device, and make it a method of the node",
			Command: advice.Run("fence method set %s --help", rec.Name)})
	}
	return out
}
