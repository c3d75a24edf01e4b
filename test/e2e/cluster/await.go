package cluster

import (
	"fmt"
	"time"
)

// Await calls get until it succeeds with a document that ok accepts, and returns that document. It fails
// the test after limit.
func Await[T any](c *Cluster, what string, limit time.Duration, get func() (T, error), ok func(T) bool) (doc T) {
	c.t.Helper()
	c.Wait(what, limit, func() (bool, string) {
		var err error
		doc, err = get()
		return err == nil && ok(doc), fmt.Sprint(err, " ", JSON(doc))
	})
	return doc
}
