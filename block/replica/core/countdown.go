package core

// countdown joins the concurrent steps of a task.
type countdown struct {
	task *task
	then func(ok bool)
	left int
	ok   bool
}

// newCountdown returns a countdown that calls then after its last step, unless t has been canceled. The
// caller is the first step, so it must call done after it has added the others.
func newCountdown(t *task, then func(ok bool)) *countdown {
	return &countdown{task: t, then: then, left: 1, ok: true}
}

func (c *countdown) add() { c.left++ }

// done ends one step. The result of the countdown is true if that of every step is.
func (c *countdown) done(ok bool) {
	c.ok = c.ok && ok
	if c.left--; c.left == 0 && !c.task.canceled {
		c.then(c.ok)
	}
}
