package console

import (
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/schedule"
)

const schedulesPerPage = 100

// schedules lists the stored schedules and those of the configuration file. The page does not
// refresh itself, because finding a user's schedules can mean reading everyone's.
func (c *console) schedules(r *request) error {
	list, next, err := c.Scheduler.ListSchedules(r.ctx, r.caller, "", api.Page{Size: schedulesPerPage, Token: r.Param("page")})
	if err != nil {
		return err
	}
	info, err := c.Admin.Info(r.ctx, r.caller)
	if err != nil {
		return err
	}
	r.Now = info.Now
	return c.show(r, "schedules", struct {
		Schedules []schedule.Schedule
		Next      string
	}{list, next})
}
