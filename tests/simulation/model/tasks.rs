//! Runs `async` functions, such as those of `hive-operations`, on the virtual clock.
//!
//! A task cannot borrow the world while the world polls it. So it leaves closures in its
//! [`TaskHandle`], which the world executes between two polls.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use hive_election::OperationView;

use crate::world::{MS, Micros, ProcessId, SimEvent, World};

/// A real sidecar refreshes the view of its operations about this often.
const VIEW_INTERVAL: Micros = 100 * MS;

pub(crate) struct Task {
    /// The sidecar with which the task freezes and dies; `None` for a person or a client.
    owner: Option<ProcessId>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    handle: TaskHandle,
}

/// A task's access to the world.
#[derive(Clone, Default)]
pub(crate) struct TaskHandle(Rc<Shared>);

type Call = Box<dyn FnOnce(&mut World)>;

#[derive(Default)]
struct Shared {
    now: Cell<Micros>,
    /// The view of the owner's election, and when it was taken.
    view: RefCell<(OperationView, Micros)>,
    calls: RefCell<Vec<Call>>,
    sleep: Cell<Option<Micros>>,
}

impl TaskHandle {
    pub fn now(&self) -> Micros {
        self.0.now.get()
    }

    pub fn view(&self) -> OperationView {
        self.0.view.borrow().0.clone()
    }

    /// Lets the world execute `call` when this task next waits, at the same virtual time.
    pub fn defer(&self, call: impl FnOnce(&mut World) + 'static) {
        self.0.calls.borrow_mut().push(Box::new(call));
    }

    /// Executes `call` now, and returns its result.
    pub async fn call<T: 'static>(&self, call: impl FnOnce(&mut World) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let slot = result.clone();
        self.defer(move |world| slot.set(Some(call(world))));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    pub async fn sleep(&self, duration: Micros) {
        let until = self.now() + duration;
        self.0.sleep.set(Some(duration));
        poll_fn(|_| if self.now() < until { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}

impl World {
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(
        &mut self,
        owner: Option<ProcessId>,
        run: impl FnOnce(TaskHandle) -> F,
    ) {
        let handle = TaskHandle::default();
        let task = Task { owner, future: Box::pin(run(handle.clone())), handle };
        self.operations.tasks.push(Some(task));
        self.schedule_in(0, SimEvent::Task(self.operations.tasks.len() - 1));
    }

    /// Polls a task until it sleeps or ends.
    pub(crate) fn run_task(&mut self, index: usize) {
        let Some(mut task) = self.operations.tasks[index].take() else { return };
        let (now, shared) = (self.now, task.handle.0.clone());
        if let Some((host, generation)) = task.owner {
            let Some(sidecar) = self.sidecar(host, generation) else { return };
            if sidecar.frozen {
                self.operations.tasks[index] = Some(task);
                return self.schedule_in(20 * MS, SimEvent::Task(index));
            }
            if now - shared.view.borrow().1 >= VIEW_INTERVAL {
                shared.view.replace((sidecar.election.operation_view(), now));
            }
        }
        shared.now.set(now);
        loop {
            let poll = task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            shared.calls.take().into_iter().for_each(|call| call(self));
            if poll.is_ready() {
                return;
            }
            if let Some(duration) = shared.sleep.take() {
                self.operations.tasks[index] = Some(task);
                return self.schedule_in(duration, SimEvent::Task(index));
            }
        }
    }
}
