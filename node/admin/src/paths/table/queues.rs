//! The admin API paths for message queues.

use super::{AdminPath, CLUSTER, NODE, OF_DOCUMENTS, get, operations, post};
use api::queues::{AbsentNode, ChosenMessages, MoveTarget};
use queues::QueueAction;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/queues",
            operations: operations([get(
                "listQueues",
                "List this node's queues and their backlogs.",
                |request, _| request.queues(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/queues",
            operations: operations([get(
                "listClusterQueues",
                "List the queues and backlogs of each member.",
                |request, _| request.cluster_queues(),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/pause",
            operations: operations([post(
                "pauseQueue",
                "Pause delivery on all members. New requests are still enqueued.",
                |request, at| request.command_queue(&at[0], QueueAction::Pause),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/resume",
            operations: operations([post("resumeQueue", "Resume delivery.", |request, at| {
                request.command_queue(&at[0], QueueAction::Resume)
            })]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/dead",
            operations: operations([get(
                "listDeadLetters",
                "List the first 100 dead letters on each member.",
                |request, at| request.command_queue(&at[0], QueueAction::ListDead),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/replay",
            operations: operations([post(
                "replayDeadLetters",
                "Requeue dead letters at the end of the queue.",
                |request, at| request.command_queue(&at[0], QueueAction::Replay),
            )
            .body::<ChosenMessages>()]),
            ..OF_DOCUMENTS
        },
        AdminPath {
            template: "/v1/queues/{name}/discard",
            operations: operations([post(
                "discardDeadLetters",
                "Delete dead letters.",
                |request, at| request.command_queue(&at[0], QueueAction::Discard),
            )
            .body::<ChosenMessages>()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/remove",
            operations: operations([post(
                "removeMessages",
                "Delete waiting messages.",
                |request, at| request.command_queue(&at[0], QueueAction::Remove),
            )
            .body::<ChosenMessages>()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/move",
            operations: operations([post(
                "moveMessages",
                "Move all messages to another queue.",
                |request, at| request.move_queue(&at[0]),
            )
            .body::<MoveTarget>()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/queues/{name}/forget",
            operations: operations([post(
                "forgetMessages",
                "Clear the queue backlog reported for a node that is no longer in the cluster.",
                |request, at| request.forget_queue(&at[0]),
            )
            .body::<AbsentNode>()]),
            ..CLUSTER
        },
    ]
}
