package status

import "github.com/blockhouse-san/blockhouse/api"

var healthRank = map[api.Health]int{api.HealthOK: 0, api.HealthDegraded: 1, api.HealthFaulted: 2, api.HealthNoQuorum: 3}

// Worse reports whether the state a is more severe than the state b.
func Worse(a, b api.Health) bool { return healthRank[a] > healthRank[b] }

// HealthOf returns the highest severity of the problems, or api.HealthOK if there are none.
func HealthOf(problems []api.Problem) api.Health {
	health := api.HealthOK
	for _, p := range problems {
		if Worse(p.Severity, health) {
			health = p.Severity
		}
	}
	return health
}
