package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestListFlags(t *testing.T) {
	t.Parallel()
	tasks := []api.Task{{ID: "resync/a/n2", Kind: api.TaskResync, Size: 1}, {ID: "scrub/a", Kind: api.TaskScrub},
		{ID: "resync/b/n2", Kind: api.TaskResync, Size: 2}}
	args := []string{"task", "list", "-o", "name", "--filter", "kind=resync", "--filter", "n2", "--sort=-size", "--limit", "1"}

	current := newFake(t, map[string]any{"GET /v1/tasks?limit=1&q=kind%3Dresync+n2&sort=-size": api.List[api.Task]{
		Items: tasks[2:], Total: 2, Next: "cursor"}})
	if got := current.run(t, "", args...); got.code != 0 || got.out != "resync/b/n2\n" || !strings.HasSuffix(got.err, "--after cursor\n") {
		t.Errorf("with a current daemon: %+v", got)
	}

	old := newFake(t, map[string]any{"GET /v1/tasks": api.List[api.Task]{Items: tasks}}) // it ignores the query
	first := old.run(t, "", args...)
	_, next, _ := strings.Cut(strings.TrimSpace(first.err), "--after ")
	second := old.run(t, "", append(args, "--after", next)...)
	if first.out != "resync/b/n2\n" || second.out != "resync/a/n2\n" || second.err != "" {
		t.Errorf("with an old daemon: %+v, and then %+v", first, second)
	}
	for _, flags := range [][]string{{"--filter", " "}, {"--filter", "knd=scrub"}, {"--limit", "0"}, {"--sort", ""},
		{"--sort", "id", "--sort", "kind"}} {
		if got := old.run(t, "", append([]string{"task", "list"}, flags...)...); got.code != api.CodeUsage.Exit() || got.out != "" {
			t.Errorf("%q: %+v", flags, got)
		}
	}
}
