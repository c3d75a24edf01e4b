package testproc

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// setGenerated sets the variables of generated tests, and clears those that it is not given.
func setGenerated(t *testing.T, values map[string]string) {
	for _, name := range []string{SeedEnv, DurationEnv, "SIM_FROM", "SIM_SEEDS"} {
		t.Setenv(name, values[name])
	}
}

func TestSeeds(t *testing.T) {
	for _, c := range []struct {
		env  map[string]string
		want []uint64
	}{
		{nil, []uint64{0, 1}},
		{map[string]string{SeedEnv: "70"}, []uint64{70, 71}},
		{map[string]string{SeedEnv: "70", "SIM_FROM": "5", "SIM_SEEDS": "1"}, []uint64{5}},
		{map[string]string{SeedEnv: "70", DurationEnv: "4m"}, []uint64{70, 71, 72, 73}},
		{map[string]string{DurationEnv: "1s"}, []uint64{0, 1}},
	} {
		setGenerated(t, c.env)
		synctest.Test(t, func(t *testing.T) {
			var got []uint64
			for seed := range Seeds(t, 2) {
				got = append(got, seed)
				time.Sleep(time.Minute)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("with %v, the seeds are %v, want %v", c.env, got, c.want)
			}
		})
	}
}

func TestRunSeeds(t *testing.T) {
	setGenerated(t, nil)
	same, sum := func(seed uint64) uint64 { return seed }, uint64(0)
	n := RunSeeds(Seeds(t, 100), same, func(seed uint64) bool { sum += seed; return true })
	if n != 100 || sum != 4950 {
		t.Errorf("%d seeds ran and their sum is %d, want 100 and 4950", n, sum)
	}
	if n := RunSeeds(Seeds(t, 1e6), same, func(uint64) bool { return false }); n == 1e6 {
		t.Error("all seeds ran although the first result asked to stop")
	}
}
