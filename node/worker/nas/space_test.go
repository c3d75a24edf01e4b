package nas

import "testing"

func TestShareLimit(t *testing.T) {
	const MiB = 1 << 20
	for name, c := range map[string]struct{ quota, used, free, want int64 }{
		"no quota":                   {0, 10 * MiB, 100 * MiB, 94 * MiB},
		"a small change":             {0, 10 * MiB, 100*MiB + 4096, 94 * MiB},
		"a quota":                    {20*MiB + 512, 10 * MiB, 100 * MiB, 20*MiB + 512},
		"a quota above the space":    {500 * MiB, 10 * MiB, 100 * MiB, 94 * MiB},
		"an empty share on no space": {0, 0, 16 * MiB, quotaBlock},
	} {
		if got := shareLimit(c.quota, c.used, c.free); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, c.want)
		}
	}
}
