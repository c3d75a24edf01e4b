package users

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base32"
	"encoding/json"
	"fmt"
	"image/color"
	"strings"
	"time"

	"github.com/boombuler/barcode/qr"
	"github.com/pquerna/otp/hotp"
	"github.com/pquerna/otp/totp"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

const (
	// SecretPrefix precedes a user's name in the key of the setting with the secret of the second factor.
	SecretPrefix = settings.SealedPrefix + "totp."
	secretSize   = 20 // bytes
	stepSeconds  = 30
)

// stepOf returns the time step for which code is valid, or 0. It accepts the neighboring steps too,
// because clocks differ and people take time to type.
func stepOf(secret, code string, now time.Time) uint64 {
	code = strings.ReplaceAll(code, " ", "")
	current := uint64(now.Unix() / stepSeconds)
	for step := current + 1; step >= current-1; step-- {
		want, err := hotp.GenerateCode(secret, step)
		if err == nil && subtle.ConstantTimeCompare([]byte(want), []byte(code)) == 1 {
			return step
		}
	}
	return 0
}

func errCodeUsed() error {
	return errLoginFailed("wait for the next code", "the one-time code was already used")
}

func errCodeWrong() error {
	return errLoginFailed("check the clocks of your device and of the node", "the one-time code is wrong")
}

// verifyCode returns the time step of a user's one-time code, or 0 if the user has no second factor.
func (u *Users) verifyCode(c *call, user string, login records.Login) (uint64, error) {
	if !login.TOTP {
		return 0, nil
	}
	if c.Code == "" {
		return 0, api.Errorf(api.CodeDenied,
			"if you have lost your device, run "+advice.Run("web user reset-totp %s", user)+" on a node",
			"enter the one-time code from your authenticator app").WithReason(api.ReasonCodeRequired)
	}
	var sealed settings.Sealed
	var ok bool
	u.Cluster().Read(func(v machines.View) { sealed, ok = v.Settings.GetSealed(SecretPrefix + user) })
	if !ok {
		return 0, api.Errorf(api.CodeInternal, advice.Run("web user reset-totp %s", user),
			"the secret of the second factor of user %s is missing", user)
	}
	key, err := u.Keys.SealingKey(c.Context(), sealed.Key)
	if err != nil {
		return 0, err
	}
	secret, err := key.Open(SecretPrefix+user, sealed.Secret)
	if err != nil {
		return 0, fmt.Errorf("decrypt the second factor of user %s: %w", user, err)
	}
	correct, ok := u.limits.admitCode(user, login.Stamp(), c.name)
	if !ok {
		return 0, api.Errorf(api.CodeConflict,
			"wait ten minutes; if you did not enter these codes, get a new password with "+advice.Run("web link --user %s", user),
			"there were too many wrong one-time codes for this user").WithReason(api.ReasonRateLimit)
	}
	step := stepOf(string(secret), c.Code, u.now())
	if step == 0 {
		return 0, errCodeWrong()
	}
	if step <= max(login.Step, u.unrecorded.lastStep(user)) {
		return 0, errCodeUsed()
	}
	correct()
	return step, nil
}

// loginToChange returns the login of the calling user, if the session may add (or remove) its
// second factor.
func (u *Users) loginToChange(c *call, add bool) (records.Login, error) {
	login, _ := u.loginOf(c.session.User)
	switch {
	case add && login.TOTP:
		return login, api.Errorf(api.CodeExists, "remove the present second factor first", "you already have a second factor")
	case !add && !login.TOTP:
		return login, api.Errorf(api.CodeNotFound, "", "you have no second factor")
	}
	return login, u.requireRecentPassword(c.session)
}

// totpBegin generates a secret. Nothing is stored until the user has proved to have it.
func (u *Users) totpBegin(c *call) (any, error) {
	if _, err := u.loginToChange(c, true); err != nil {
		return nil, err
	}
	key, err := totp.Generate(totp.GenerateOpts{Issuer: "Blockhouse " + u.Identity.Get().Cluster,
		AccountName: c.session.User, SecretSize: secretSize, Period: stepSeconds})
	if err != nil {
		return nil, fmt.Errorf("generate the secret of a second factor: %w", err)
	}
	out := webipc.Enrollment{Secret: key.Secret(), URI: key.URL()}
	out.QRSize, out.QRPath, err = qrPath(out.URI)
	return out, err
}

// qrPath returns the size and the SVG path of the QR code for text.
func qrPath(text string) (int, string, error) {
	const margin = 4 // modules, as ISO/IEC 18004 requires
	code, err := qr.Encode(text, qr.M, qr.Auto)
	if err != nil {
		return 0, "", fmt.Errorf("generate a QR code: %w", err)
	}
	var path strings.Builder
	size := code.Bounds().Dx()
	for y := range size {
		for x := range size {
			if color.GrayModel.Convert(code.At(x, y)) == (color.Gray{}) {
				fmt.Fprintf(&path, "M%d %dh1v1h-1z", x+margin, y+margin)
			}
		}
	}
	return size + 2*margin, path.String(), nil
}

func (u *Users) totpEnable(c *call) (any, error) {
	login, err := u.loginToChange(c, true)
	if err != nil {
		return nil, err
	}
	if raw, err := base32.StdEncoding.DecodeString(c.Secret); err != nil || len(raw) != secretSize {
		return nil, api.Errorf(api.CodeUsage, "", "invalid secret: must be %d bytes in base32", secretSize)
	}
	step := stepOf(c.Secret, c.Code, u.now())
	if step == 0 {
		return nil, errCodeWrong()
	}
	set := records.LoginSet{User: c.session.User, Stamp: login.Stamp(), TOTP: new(true), Step: step, Keep: c.session.id}
	if err := u.commitFor(c.Context(), set.User, change{Login: &set, Secret: c.Secret}); err != nil {
		return nil, err
	}
	return u.useToken(c, c.token)
}

func (u *Users) totpDisable(c *call) (any, error) {
	login, err := u.loginToChange(c, false)
	if err != nil {
		return nil, err
	}
	set := records.LoginSet{User: c.session.User, Stamp: login.Stamp(), TOTP: new(false), Keep: c.session.id}
	if err := u.commitFor(c.Context(), set.User, change{Login: &set}); err != nil {
		return nil, err
	}
	return u.useToken(c, c.token)
}

// addSecondFactor stores the secret, and then commits set, which makes the login require it. It
// runs on the leader. If it fails in between, deleteUnusedSecrets deletes the secret.
func (u *Users) addSecondFactor(ctx context.Context, set records.LoginSet, secret string) error {
	u.secrets.Lock()
	defer u.secrets.Unlock()
	if !u.refresh(ctx) {
		return api.Errorf(api.CodeNoQuorum, "", "the leader's state is not current")
	}
	if login, _ := u.loginOf(set.User); login.TOTP {
		return api.Errorf(api.CodeExists, "", "user %s already has a second factor", set.User)
	}
	key, err := u.Keys.ClusterKey(ctx)
	if err != nil {
		return err
	}
	name := SecretPrefix + set.User
	sealed, err := key.Seal(name, []byte(secret), rand.Reader)
	if err != nil {
		return fmt.Errorf("encrypt the second factor of user %s: %w", set.User, err)
	}
	value, err := json.Marshal(settings.Sealed{Public: json.RawMessage("{}"), Key: key.ID(), Secret: sealed})
	if err != nil {
		return err
	}
	var old settings.Value
	u.Cluster().Read(func(v machines.View) { old, _ = v.Settings.Get(name) })
	if _, err := u.Apply(ctx, settings.Set{Key: name, Value: string(value), Version: old.Version}); err != nil {
		return err
	}
	_, err = u.Apply(ctx, set)
	return err
}

// deleteUnusedSecrets deletes the secrets of users who no longer have a second factor.
func (u *Users) deleteUnusedSecrets(ctx context.Context) {
	u.secrets.Lock()
	defer u.secrets.Unlock()
	unused := func() (out []settings.Delete) {
		u.Cluster().Read(func(v machines.View) {
			for _, name := range v.Settings.KeysWithPrefix(SecretPrefix) {
				if login, _ := v.Access.Login(strings.TrimPrefix(name, SecretPrefix)); !login.TOTP {
					stored, _ := v.Settings.Get(name)
					out = append(out, settings.Delete{Key: name, Version: stored.Version})
				}
			}
		})
		return out
	}
	// A new leader may have applied the secret, but not yet the command that makes it required.
	if len(unused()) == 0 || !u.refresh(ctx) {
		return
	}
	for _, cmd := range unused() {
		if _, err := u.Apply(ctx, cmd); err != nil {
			u.Log.Info("cannot delete the secret of a former second factor; retrying", zap.Error(err))
		}
	}
}
