package webui

import (
	"crypto/rand"
	"crypto/subtle"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
)

// secondStepLife is how long the login form waits for the one-time code.
const secondStepLife = 5 * time.Minute

// secondSteps remembers the logins whose password was correct and whose one-time code is missing,
// so that the page that asks for the code need not contain the password. It has at most one login
// for each user. The zero value is ready.
type secondSteps struct{ byUser sync.Map }

type secondStep struct {
	ticket string
	key    []byte // derived from the password
}

// begin returns the ticket with which the browser continues the login.
func (s *secondSteps) begin(c webipc.Credentials) string {
	step := &secondStep{ticket: rand.Text(), key: c.Key}
	s.byUser.Store(c.Name, step)
	time.AfterFunc(secondStepLife, func() { s.byUser.CompareAndDelete(c.Name, step) })
	return step.ticket
}

// resume is the preparer of a login that has a ticket in the place of the password.
func (s *secondSteps) resume(x *exchange) (webipc.Credentials, error) {
	stored, _ := s.byUser.Load(x.Name)
	step, ok := stored.(*secondStep)
	if !ok || subtle.ConstantTimeCompare([]byte(step.ticket), []byte(x.Token)) != 1 {
		return webipc.Credentials{}, api.Errorf(api.CodeDenied, "", "the login has taken too long, so enter your password again").
			WithReason(api.ReasonPasswordRequired)
	}
	return webipc.Credentials{Name: x.Name, Key: step.key, Code: x.Code}, nil
}

// end invalidates the ticket of a user.
func (s *secondSteps) end(user string) { s.byUser.Delete(user) }
