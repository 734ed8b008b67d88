//! Notifies the application that another member holds its instance name, once per wait instead of
//! on every heartbeat.

/// The program's callback.
type OnWaiting = Box<dyn FnMut(&str) + Send + Sync>;

#[derive(Default)]
pub(super) struct PlaceNotice {
    on_waiting: Option<OnWaiting>,
    /// Whether the program was notified of the current wait.
    is_notified: bool,
}

impl PlaceNotice {
    pub(super) fn on(on_waiting: impl FnMut(&str) + Send + Sync + 'static) -> Self {
        Self { on_waiting: Some(Box::new(on_waiting)), is_notified: false }
    }

    /// `why`: the broker's message while the member waits.
    pub(super) fn notify(&mut self, why: Option<&str>) {
        let is_notified = std::mem::replace(&mut self.is_notified, why.is_some());
        if let Some(why) = why
            && !is_notified
            && let Some(on_waiting) = &mut self.on_waiting
        {
            on_waiting(why);
        }
    }
}
