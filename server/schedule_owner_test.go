package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

func TestSchedule_FollowsTheAuthFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "auth.yaml")
	root, err := authn.CreateToken(path, "root", []auth.Grant{{Role: auth.Admin, Pattern: "*"}}, time.Time{})
	require.NoError(t, err)
	withoutAnn, err := os.ReadFile(path)
	require.NoError(t, err)
	addAnn := func(t *testing.T) string {
		token, err := authn.CreateToken(path, "ann", []auth.Grant{{Role: auth.Producer, Pattern: "q"}}, time.Time{})
		require.NoError(t, err)
		return token
	}
	ann := addAnn(t)
	withFakeClock(t, func(t *testing.T, h *harness) {
		as := func(token string) context.Context {
			return metadata.AppendToOutgoingContext(h.ctx(), "authorization", "Bearer "+token)
		}
		requireSuspended := func(want bool, why string) {
			time.Sleep(time.Minute)
			got, err := h.GetSchedule(as(root), &queueboxv1.GetScheduleRequest{Queue: "q", Name: "s"})
			require.NoError(t, err)
			require.Equal(t, "ann", got.GetSchedule().GetOwner())
			require.Equal(t, want, got.GetSchedule().GetSuspended(), why)
			x, err := h.ExplainQueue(as(root), &queueboxv1.ExplainQueueRequest{Queue: "q"})
			require.NoError(t, err)
			require.Equal(t, want, strings.Contains(x.String(), "QUEUE_CAUSE_SCHEDULE_SUSPENDED"), why)
			require.Equal(t, want, strings.Contains(h.scrape(), `queuebox_problem{cause="schedule_suspended",queue="q"} 1`), why)
		}
		// A request cannot choose the owner.
		_, err := h.PutSchedule(as(ann), &queueboxv1.PutScheduleRequest{Schedule: &queueboxv1.Schedule{Queue: "q", Name: "s", Cron: "@yearly", Owner: "root"}})
		require.NoError(t, err)

		_, err = authn.RevokeTokens(path, "ann")
		require.NoError(t, err)
		requireSuspended(false, "the token is being replaced")
		require.NoError(t, os.WriteFile(path, nil, 0o600))
		requireSuspended(false, "the file is broken")
		require.NoError(t, os.WriteFile(path, withoutAnn, 0o600))
		requireSuspended(true, "the owner is removed")
		addAnn(t)
		requireSuspended(false, "the owner is back")
	}, func(c *Config) { c.Security.AuthFile, c.Security.Insecure = path, true })
}
