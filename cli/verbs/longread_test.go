package verbs

import (
	"context"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOnlyAReadInProgressIsRepeated(t *testing.T) {
	timeout := api.Errorf(api.CodeTimeout, "", "no response")
	inProgress := api.Errorf(api.CodeTimeout, "", "still reading").WithReason(api.ReasonInProgress)
	ending, cancel := context.WithTimeout(t.Context(), minRepeatTime/2)
	defer cancel()
	for ctx, want := range map[context.Context]int{t.Context(): 3, ending: 1} {
		requests := 0
		got, _ := whileInProgress(ctx, &app{format: "json"}, func() (int, error) {
			requests++
			return requests, []error{inProgress, inProgress, timeout, nil}[requests-1]
		})
		if got != want {
			t.Errorf("the request was sent %d times, want %d", got, want)
		}
	}
}
