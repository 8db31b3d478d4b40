package ops

// Commands declares the administrative commands for kong.
type Commands struct {
	Queues     queuesCmd     `cmd:"" group:"Administration" help:"Queues: list, get, create, update, pause, resume, delete, stats."`
	Messages   messagesCmd   `cmd:"" group:"Administration" help:"Messages: list, count, errors, get, wait, revoke, and the commands that change them."`
	Groups     groupsCmd     `cmd:"" group:"Administration" help:"Groups: list, pause, resume."`
	Batch      batchCmd      `cmd:"" group:"Administration" help:"Batches: get, accept-failures, cancel."`
	Refused    refusedCmd    `cmd:"" group:"Administration" help:"Refused messages from client transactions: list, retry, discard."`
	Workers    workersCmd    `cmd:"" group:"Administration" help:"Workers: list."`
	Schedules  schedulesCmd  `cmd:"" group:"Administration" help:"Schedules: list, get, put, delete, pause, resume, run, preview."`
	Enqueue    enqueueCmd    `cmd:"" group:"Administration" help:"Enqueue one message, from a flag, a file or standard input."`
	Explain    explainCmd    `cmd:"" group:"Administration" help:"Explain why a queue is stuck or a message is not being delivered."`
	Redrive    redriveCmd    `cmd:"" group:"Administration" help:"Requeue dead messages that match a filter."`
	Reschedule rescheduleCmd `cmd:"" group:"Administration" help:"Deliver pending messages now, or postpone them."`
	Replay     replayCmd     `cmd:"" group:"Administration" help:"Enqueue copies of completed messages that match a filter."`
	Cancel     cancelCmd     `cmd:"" group:"Administration" help:"Cancel messages by ID or with a filter. If a message is running, its worker is asked to stop."`
	Purge      purgeCmd      `cmd:"" group:"Administration" help:"Permanently delete unclaimed messages that match a filter."`
	Export     exportCmd     `cmd:"" group:"Administration" help:"Write a queue's messages as JSON Lines. It changes nothing."`
	Import     importCmd     `cmd:"" group:"Administration" help:"Add exported messages to a queue, keeping their states, such as dead or completed. It is safe to repeat."`
	Watch      watchCmd      `cmd:"" group:"Administration" help:"Print queue statistics periodically."`
	Whoami     whoamiCmd     `cmd:"" group:"Administration" help:"Show the name, grants and limits that the server gives your credential."`
	Completion completionCmd `cmd:"" group:"Administration" help:"Print a shell completion script."`
}

type queuesCmd struct {
	List   queuesListCmd   `cmd:"" help:"List all queues with their settings."`
	Get    queuesGetCmd    `cmd:"" help:"Show a queue's settings."`
	Create queuesCreateCmd `cmd:"" help:"Create a queue. Omitted settings use the server's defaults."`
	Update queuesUpdateCmd `cmd:"" help:"Change a queue's settings. Omitted settings are unchanged."`
	Pause  queuesPauseCmd  `cmd:"" help:"Stop new claims. Workers can still finish the messages that they hold."`
	Resume queuesResumeCmd `cmd:"" help:"Resume a paused queue."`
	Delete queuesDeleteCmd `cmd:"" help:"Permanently delete a queue."`
	Stats  queuesStatsCmd  `cmd:"" help:"Show message counts by state."`
}

type messagesCmd struct {
	List   messagesListCmd   `cmd:"" help:"List messages, newest first."`
	Count  messagesCountCmd  `cmd:"" help:"Count messages."`
	Errors messagesErrorsCmd `cmd:"" help:"Group dead messages by task and error, largest group first."`
	Get    messagesGetCmd    `cmd:"" help:"Show one message."`
	Wait   messagesWaitCmd   `cmd:"" help:"Wait for a message's outcome. Exits with 0 if it is completed, 3 if dead, 4 if cancelled and 5 if still unfinished."`
	Revoke messagesRevokeCmd `cmd:"" help:"Revoke a worker's claim on a message."`

	Redrive    redriveCmd    `cmd:"" help:"Same as 'queuebox-server redrive'."`
	Reschedule rescheduleCmd `cmd:"" help:"Same as 'queuebox-server reschedule'."`
	Replay     replayCmd     `cmd:"" help:"Same as 'queuebox-server replay'."`
	Cancel     cancelCmd     `cmd:"" help:"Same as 'queuebox-server cancel'."`
	Purge      purgeCmd      `cmd:"" help:"Same as 'queuebox-server purge'."`
}

// UsageError marks invalid input, as opposed to a failed operation.
type UsageError struct{ error }
