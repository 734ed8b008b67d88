// The views that a first look at the cluster does not need.

export { Topics } from './topics.js';
export { Topic } from './topic.js';
export { Group, Groups } from './groups.js';
export { Subject, Subjects } from './schemas.js';
export { Access } from './access.js';
export { Audit } from './audit.js';
